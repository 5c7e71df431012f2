//! Images in a folder, as tools save them: an OCI image layout (skopeo, buildah, `docker save` since 25), the archive of
//! `docker save` and `podman save`, and the folder of `skopeo copy … dir:`. Finds the image for this machine and puts its
//! layers into a tree. Every blob is compared with the digest and size it is named by, every layer also with the digest of
//! its content.

use std::io::{self, Read};

use rustix::fs::FileType;

use crate::archive::{self, EndMark};
use crate::build::Build;
use crate::compression::{self, Compression};
use crate::confined::{ConfinedFolder, kind_of};
use crate::digest::{Digest, Hashing};
use crate::error::{EntryError, ImportError};
use crate::image::{self, Descriptor, Document, Image};
use crate::path::TreePath;
use crate::progress::Meter;

/// Names the version; every OCI layout has it.
pub const MARK: &str = "oci-layout";
pub const INDEX: &str = "index.json";
/// The first document of the other two forms: a list of images, or the manifest of one.
const MANIFEST: &str = "manifest.json";
/// Larger than any manifest; registries refuse those above 4 MiB.
pub const DOCUMENT_MAX: u64 = 4 << 20;
/// How deep indexes may lie within indexes.
const DEPTH_MAX: usize = 4;
/// How many symbolic links may lead from one to the next. `docker save` writes one for a layer that is there twice.
const LINKS_MAX: usize = 8;

/// How a folder holds an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// `oci-layout`, `index.json`, and blobs by digest.
    Oci,
    /// `manifest.json` is the image's manifest or index; blobs lie beside it, named by their digits.
    Beside,
    /// `manifest.json` lists images with the paths of their parts.
    Saved,
}

pub struct Layout {
    folder: ConfinedFolder,
    form: Form,
}

/// The image of a layout that is for this machine.
pub struct Chosen {
    /// The digest of the manifest, or of the configuration where the form has no manifest. Either names everything in it.
    pub digest: Digest,
    /// Whether a registry knows the image by this digest.
    pub has_manifest: bool,
    pub image: Image,
    layers: Vec<Layer>,
    pub compressed_bytes: u64,
}

struct Layer {
    path: TreePath,
    /// The entry for the file in the manifest. The form `Saved` has none.
    blob: Option<Descriptor>,
    /// The digest before compression.
    content: Digest,
}

/// Returns the path of a blob in an OCI layout.
pub fn blob(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

impl Layout {
    /// The layout in `folder`. Gives the folder back if it holds none: then it is a tree.
    pub fn find(mut folder: ConfinedFolder) -> Result<Layout, ConfinedFolder> {
        let mut has = |name: &str| {
            let path = TreePath::new(name.as_bytes()).expect("a plain name");
            folder.look(&path).is_ok_and(|found| found.is_some())
        };
        let form = match (has(MARK) && has(INDEX) && has("blobs"), has(MANIFEST)) {
            (true, _) => Form::Oci,
            (false, true) if has("version") => Form::Beside,
            (false, true) => Form::Saved,
            (false, false) => return Err(folder),
        };
        let mut layout = Layout { folder, form };
        // Any system may have a file of that name in its root.
        let is_image = match form {
            Form::Oci => true,
            Form::Beside => layout.small(MANIFEST, None).is_ok_and(|text| Document::read(&text, MANIFEST).is_ok()),
            Form::Saved => layout.small(MANIFEST, None).is_ok_and(|text| image::saved(&text).is_some()),
        };
        if is_image { Ok(layout) } else { Err(layout.folder) }
    }

    /// Finds the image for this machine, among those named `tag` if that is given, and reads what it says of itself.
    pub fn choose(&mut self, mut tag: Option<&str>) -> Result<Chosen, ImportError> {
        if self.form == Form::Saved {
            return self.choose_saved(tag);
        }
        let first = if self.form == Form::Oci { INDEX } else { MANIFEST };
        let mut text = self.small(first, None)?;
        let (mut what, mut digest) = (first.to_owned(), Digest::of(&text));
        for _ in 0..=DEPTH_MAX {
            match Document::read(&text, &what)? {
                Document::Index(manifests) => {
                    let manifests = image::tagged(manifests, tag.take(), Descriptor::names)?;
                    let chosen = image::choose(&manifests)?;
                    digest = chosen.digest()?;
                    what = format!("manifest {digest}");
                    let path = match self.form {
                        Form::Beside => format!("{}.manifest.json", digest.hex()),
                        _ => blob(&digest),
                    };
                    text = self.small(&path, Some(chosen))?;
                }
                Document::Manifest { .. } if what == INDEX => {
                    return Err(ImportError::Image(format!("{INDEX} is not an index")));
                }
                Document::Manifest { .. } if tag.is_some() => {
                    return Err(ImportError::Image("its only image has no tag; give the path alone".to_owned()));
                }
                Document::Manifest { config, layers } => {
                    let text = self.small(&self.path(&config)?, Some(&config))?;
                    let (image, contents) = image::configuration(&text)?;
                    let compressed_bytes = layers.iter().map(|layer| layer.size).sum();
                    let parts = layers.into_iter().map(|layer| Ok((inside(&self.path(&layer)?)?, Some(layer))));
                    let layers = paired(parts.collect::<Result<_, ImportError>>()?, contents)?;
                    return Ok(Chosen { digest, has_manifest: true, image, layers, compressed_bytes });
                }
            }
        }
        Err(ImportError::Image(format!("more than {DEPTH_MAX} indexes are nested")))
    }

    fn choose_saved(&mut self, tag: Option<&str>) -> Result<Chosen, ImportError> {
        let text = self.small(MANIFEST, None)?;
        let saved = image::saved(&text).ok_or_else(|| ImportError::Image(format!("{MANIFEST} lists no images")))?;
        let saved = image::tagged(saved, tag, |image| image.repo_tags.clone().unwrap_or_default())?;
        let saved = match saved.as_slice() {
            [one] => one,
            several => {
                let names = several.iter().map(|image| image.repo_tags.iter().flatten().next().cloned());
                return Err(image::several(names.map(|name| name.unwrap_or_else(|| "one without a name".to_owned()))));
            }
        };
        let config = self.small(&saved.config, None)?;
        let (image, contents) = image::configuration(&config)?;
        let (mut parts, mut compressed_bytes) = (Vec::new(), 0);
        for path in &saved.layers {
            let path = self.followed(inside(path)?).map_err(|bad| bad.at(path))?;
            let found = self.folder.look(&path).map_err(|bad| bad.at(&path))?;
            compressed_bytes += found.map_or(0, |found| found.st_size as u64);
            parts.push((path, None));
        }
        let layers = paired(parts, contents)?;
        Ok(Chosen { digest: Digest::of(&config), has_manifest: false, image, layers, compressed_bytes })
    }

    /// Puts every layer into the tree, the lowest first.
    pub fn unpack(&mut self, chosen: &Chosen, build: &mut Build<'_, '_>) -> Result<(), ImportError> {
        for Layer { path, blob, content } in &chosen.layers {
            build.layer();
            let meter = build.meter;
            let name = blob.as_ref().map_or_else(|| path.to_string(), |blob| blob.digest.clone());
            let file = self.folder.file(path).map_err(|bad| bad.at(path))?;
            let mut compressed = Hashing::new(Metered { inner: file, meter });
            let compression: Option<Compression> = blob.as_ref().map(image::compression).transpose()?;
            let told = |source| compression::read_error(source, "", build.limits());
            let reader = compression::open(&mut compressed, compression, build.limits()).map_err(told)?;
            let mut plain = Hashing::new(reader);
            let outcome = archive::unpack(&mut plain, EndMark::Optional, build);
            let (found, _) = plain.seen();
            drop(plain);
            // Read the rest for the digest. A blob with the wrong digest explains every error that it led to.
            io::copy(&mut compressed, &mut io::sink()).map_err(ImportError::io("read", name.as_ref()))?;
            if let Some(blob) = blob {
                same(&format!("layer {name}"), blob, compressed.seen())?;
            }
            outcome?;
            if found != *content {
                let what = format!("the content of layer {name}");
                return Err(ImportError::Digest { what, wanted: *content, found });
            }
        }
        Ok(())
    }

    fn path(&self, part: &Descriptor) -> Result<String, ImportError> {
        let digest = part.digest()?;
        Ok(if self.form == Form::Beside { digest.hex() } else { blob(&digest) })
    }

    fn small(&mut self, path: &str, descriptor: Option<&Descriptor>) -> Result<Vec<u8>, ImportError> {
        let mut text = Vec::new();
        let file = self.folder.file(&inside(path)?).map_err(|bad| bad.at(&path))?;
        file.take(DOCUMENT_MAX + 1).read_to_end(&mut text).map_err(ImportError::io("read", path.as_ref()))?;
        if let Some(descriptor) = descriptor {
            same(path, descriptor, (Digest::of(&text), text.len() as u64))?;
        }
        if text.len() as u64 > DOCUMENT_MAX {
            return Err(ImportError::TooMuch { what: "bytes of a manifest", max: DOCUMENT_MAX });
        }
        Ok(text)
    }

    /// The path that the symbolic links at `path` lead to. Links of folders on the way are not followed.
    fn followed(&mut self, mut path: TreePath) -> Result<TreePath, EntryError> {
        for _ in 0..LINKS_MAX {
            if self.folder.look(&path)?.map(|found| kind_of(&found)) != Some(FileType::Symlink) {
                return Ok(path);
            }
            let target = self.folder.target(&path)?;
            let (mut folder, _) = path.split().ok_or(EntryError::Empty)?;
            if target.starts_with(b"/") {
                return Err(EntryError::Absolute);
            }
            for part in target.split(|byte| *byte == b'/') {
                folder = match part {
                    b"" | b"." => folder,
                    b".." => folder.split().ok_or(EntryError::Climbs)?.0,
                    name => folder.join(name)?,
                };
            }
            path = folder;
        }
        Err(EntryError::ThroughLink)
    }
}

fn inside(path: &str) -> Result<TreePath, ImportError> {
    TreePath::new(path.as_bytes()).map_err(|bad| bad.at(&path))
}

/// The layers with the digests of their contents, which the configuration lists in the same order.
fn paired(parts: Vec<(TreePath, Option<Descriptor>)>, contents: Vec<Digest>) -> Result<Vec<Layer>, ImportError> {
    if contents.len() != parts.len() {
        let text = format!("it has {} layers, and its configuration lists {}", parts.len(), contents.len());
        return Err(ImportError::Image(text));
    }
    let layer = |((path, blob), content)| Layer { path, blob, content };
    Ok(parts.into_iter().zip(contents).map(layer).collect())
}

/// Errs when a blob is not what its descriptor says.
pub fn same(what: &str, descriptor: &Descriptor, (found, bytes): (Digest, u64)) -> Result<(), ImportError> {
    let wanted = descriptor.digest()?;
    if bytes != descriptor.size {
        return Err(ImportError::Size { what: what.to_owned(), wanted: descriptor.size, found: bytes });
    }
    if found != wanted {
        return Err(ImportError::Digest { what: what.to_owned(), wanted, found });
    }
    Ok(())
}

/// Passes on what it reads, and reports the number of bytes.
pub struct Metered<'a, 'm, R> {
    pub inner: R,
    pub meter: &'a Meter<'m>,
}

impl<R: Read> Read for Metered<'_, '_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(into)?;
        self.meter.bytes(read as u64);
        Ok(read)
    }
}
