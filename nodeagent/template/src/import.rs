//! Runs one import from its source to the finished template, and blocks until it is done. A source that begins with a slash
//! is a path: of a folder, of an image in one of the forms that `layout` knows, or of an archive of either. One with `://` is
//! the URL of an archive. Any other source is a reference to an image in a registry.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use crate::archive::{self, EndMark};
use crate::build::{Build, LeftOut};
use crate::compression;
use crate::digest::{Digest, Hashing};
use crate::download::{self, Download, Login};
use crate::error::ImportError;
use crate::folder;
use crate::free_space;
use crate::image::Image;
use crate::incus::{self, Found};
use crate::layout::{Layout, Metered};
use crate::path::TreePath;
use crate::policy::{Edition, Layer, Limits, Policy};
use crate::progress::{Meter, Phase, Progress};
use crate::registry::{self, Http};
use crate::store::{SourceRecord, Stage, Store, StoredTemplate, origin_of};
use crate::tree::{self, ID_MAX};
use crate::{catalogue, upload};

/// Maximum number of files that one note lists.
const NAMED_MAX: usize = 10;

/// The source and the settings of an import.
#[derive(Clone, Debug)]
pub struct ImportRequest {
    /// An absolute path on this machine, which `:tag` may follow, a URL, or `host[:port]/name[:tag|@digest]`.
    pub source: String,
    pub kind: Source,
    /// For a registry or a URL.
    pub login: Option<Login>,
    /// The folder the storage lies in.
    pub storage: PathBuf,
    /// Identifies this node among those that import to the same storage at the same time.
    pub owner: String,
    /// Identifies this import. It is kept beside the template, and a template is only discarded by somebody who knows it.
    pub claim: String,
    /// The digest that the tree must have.
    pub expected: Option<Digest>,
    pub layer: Layer,
    pub policy: Policy,
    pub limits: Limits,
    pub http: Http,
}

/// The meaning of [`ImportRequest::source`].
#[derive(Clone, Debug, Default)]
pub enum Source {
    #[default]
    AsWritten,
    /// It is an alias in the catalogue at this URL.
    Catalogue(String),
    /// It only names the upload with this name, which is removed after the import. `oci:PATH:TAG` chooses an image of it.
    Upload(String),
    /// The template has no files.
    Empty,
}

/// The result of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    pub digest: Digest,
    pub entries: u64,
    pub bytes: u64,
    /// Path of the root file system, relative to the storage.
    pub path: String,
    /// `None` if the source is not an image.
    pub image: Option<Image>,
    /// The digest by which a registry gives the same image again, even if its tags have moved. `None` if there is none.
    pub manifest: Option<Digest>,
    /// Remarks for the user, one sentence each.
    pub notes: Vec<String>,
    /// The storage had the template already, and nothing was written.
    pub was_there: bool,
    /// The machines that the programs of an OS run on, as `uname -m` names them. Empty if it has no programs.
    pub architecture: &'static str,
    /// Release and build, if it came from a catalogue.
    pub version: String,
}

/// Imports a template. Calls `tell` with the progress at a bounded rate; `tell` can cancel the import.
pub fn import(
    request: &ImportRequest,
    tell: &mut dyn FnMut(&Progress) -> ControlFlow<()>,
) -> Result<Imported, ImportError> {
    let meter = Meter::new(tell);
    let store = Store::open(&request.storage, &request.owner)?;
    let mut import =
        Import { request, store, meter: &meter, edition: Edition::Current, editions_differ: Cell::new(false) };
    let outcome = match import.run() {
        // The expected digest may be that of an earlier version. Manifests and the cluster keep such digests.
        Err(error) if request.expected.is_some() && import.editions_differ.get() => {
            import.edition = Edition::First;
            import.run().map_err(|second| if matches!(second, ImportError::Cancelled) { second } else { error })
        }
        outcome => outcome,
    };
    // A cancelled import may be repeated under the next leader.
    if let (Source::Upload(name), false) = (&request.kind, matches!(outcome, Err(ImportError::Cancelled))) {
        upload::discard(&request.storage, name);
    }
    let imported = outcome?;
    // An application template runs wherever the OS below it runs, and may contain a program for other machines.
    let is_whole = request.layer == Layer::Base;
    let architecture = if is_whole { import.store.architecture(&imported.digest) } else { "" };
    Ok(Imported { architecture, ..imported })
}

/// Splits `PATH:TAG` at its first colon, as skopeo does. `None` unless only the part before the colon exists here.
pub fn split_tag(source: &str) -> Option<(&str, &str)> {
    source.split_once(':').filter(|(path, _)| Path::new(path).exists() && !Path::new(source).exists())
}

struct Import<'a, 'm> {
    request: &'a ImportRequest,
    store: Store,
    meter: &'a Meter<'m>,
    edition: Edition,
    /// The source may give another tree under the first edition.
    editions_differ: Cell<bool>,
}

/// Facts about a staged tree that are not in the tree.
struct Staged {
    image: Option<Image>,
    left_out: LeftOut,
}

impl<'m> Import<'_, 'm> {
    fn run(&self) -> Result<Imported, ImportError> {
        let source = &self.request.source;
        let (path, tag) = match &self.request.kind {
            Source::Empty => return self.import_nothing(),
            Source::Catalogue(catalogue) => return self.import_alias(catalogue),
            Source::Upload(name) => {
                let tagged = source.strip_prefix("oci:").and_then(|rest| rest.split_once(':'));
                (upload::path(&self.request.storage, name), tagged.map(|(_, tag)| tag))
            }
            Source::AsWritten if source.starts_with('/') => {
                split_tag(source).map_or((source.into(), None), |(path, tag)| (path.into(), Some(tag)))
            }
            Source::AsWritten if source.contains("://") => {
                return self.import_url(download::parse(source, self.request.http)?, None);
            }
            Source::AsWritten => return self.import_registry(source),
        };
        let path = &path;
        let found = fs::metadata(path).map_err(|source| ImportError::SourceUnseen { path: path.to_owned(), source })?;
        if found.is_file() {
            free_space::ensure(&self.request.storage, found.len(), &self.request.limits)?;
            return self.import_archive(path, found.len(), tag);
        }
        if !found.is_dir() {
            let why = "is neither a directory nor a file";
            return Err(ImportError::Unusable { found: path.to_owned(), why });
        }
        let mut folder = match Layout::find(folder::open_at(path)?) {
            Ok(layout) => return self.import_layout(layout, &self.store.stage()?, tag),
            Err(_) if tag.is_some() => return Err(self.has_no_tags()),
            Err(folder) => folder,
        };
        let inside = |a: &Path, b: &Path| Some(a.canonicalize().ok()?.starts_with(b.canonicalize().ok()?));
        if inside(&self.request.storage, path).unwrap_or(true) {
            let why = "contains the storage itself";
            return Err(ImportError::Unusable { found: path.to_owned(), why });
        }
        free_space::ensure(&self.request.storage, 0, &self.request.limits)?;
        let stage = self.store.stage()?;
        self.meter.phase(Phase::Reading, 0)?;
        let mut build = self.build(&stage)?;
        folder::copy(&mut folder, &mut build)?;
        let (_, left_out) = build.finish()?;
        self.keep(&stage, Staged { image: None, left_out }, None)
    }

    fn has_no_tags(&self) -> ImportError {
        ImportError::Unusable { found: self.request.source.clone().into(), why: "has a tag, but is not an image" }
    }

    fn build(&self, stage: &Stage) -> Result<Build<'_, 'm>, ImportError> {
        Ok(Build::new(
            stage.make_rootfs()?,
            self.request.layer,
            self.edition,
            self.request.policy,
            self.request.limits,
            self.meter,
        ))
    }

    fn import_nothing(&self) -> Result<Imported, ImportError> {
        let stage = self.store.stage()?;
        let (_, left_out) = self.build(&stage)?.finish()?;
        self.keep(&stage, Staged { image: None, left_out }, None)
    }

    fn import_alias(&self, catalogue: &str) -> Result<Imported, ImportError> {
        self.meter.phase(Phase::Fetching, 0)?;
        let entry = catalogue::find(catalogue, &self.request.source, self.meter)?;
        let imported = match self.known(&self.origin("archive", &entry.sha256))? {
            Some(imported) => imported,
            None => self.import_url(entry.url, Some(entry.sha256))?,
        };
        let version = format!("{} {}", entry.description, entry.version);
        Ok(Imported {
            version: version.chars().filter(|it| *it == ' ' || it.is_ascii_graphic()).take(200).collect(),
            ..imported
        })
    }

    /// Downloads an archive, which must have the digest `wanted` before any of it is read.
    fn import_url(&self, url: reqwest::Url, wanted: Option<Digest>) -> Result<Imported, ImportError> {
        let (stage, limits) = (self.store.stage()?, &self.request.limits);
        let path = stage.path().join("download");
        let mut file = File::create_new(&path).map_err(ImportError::io("create", &path))?;
        let begin = |bytes: u64| {
            free_space::ensure(&self.request.storage, bytes.saturating_mul(2), limits)?;
            self.meter.phase(Phase::Fetching, bytes)
        };
        Download { url, login: self.request.login.as_ref(), bytes_max: limits.bytes }
            .run(&mut file, self.meter, &begin)?;
        let failed = |error| ImportError::io("read", &path)(error);
        let size = file.metadata().map_err(failed)?.len();
        if let Some(wanted) = wanted {
            self.meter.phase(Phase::Reading, size)?;
            let found = self.digest_of(&mut File::open(&path).map_err(failed)?).map_err(failed)?;
            self.meter.go_on()?;
            if found != wanted {
                return Err(ImportError::Digest {
                    what: format!("the download of {}", self.request.source),
                    wanted,
                    found,
                });
            }
        }
        self.import_archive(&path, size, None)
    }

    fn import_registry(&self, reference: &str) -> Result<Imported, ImportError> {
        let reference = registry::Reference::new(reference, self.request.http)?.with_login(self.request.login.clone());
        let stage = self.store.stage()?;
        let layout = stage.path().join("layout");
        self.meter.phase(Phase::Fetching, 0)?;
        let known = |manifest: &Digest| self.store.known(&self.origin("image", manifest)).is_some();
        registry::fetch(&reference, &layout, self.meter, &self.request.limits, &known)?;
        let found = Layout::find(folder::open_at(&layout)?);
        let layout = found.map_err(|_| ImportError::Image("the fetched layout is not complete".to_owned()))?;
        self.import_layout(layout, &stage, None)
    }

    fn import_layout(&self, mut layout: Layout, stage: &Stage, tag: Option<&str>) -> Result<Imported, ImportError> {
        let chosen = layout.choose(tag)?;
        let origin = self.origin(if chosen.has_manifest { "image" } else { "saved image" }, &chosen.digest);
        let manifest = chosen.has_manifest.then_some(chosen.digest);
        if let Some(imported) = self.known(&origin)? {
            return Ok(Imported { manifest, ..imported });
        }
        free_space::ensure(&self.request.storage, chosen.compressed_bytes, &self.request.limits)?;
        self.meter.phase(Phase::Reading, chosen.compressed_bytes)?;
        let mut build = self.build(stage)?;
        layout.unpack(&chosen, &mut build)?;
        let (_, left_out) = build.finish()?;
        let imported = self.keep(stage, Staged { image: Some(chosen.image), left_out }, Some(origin))?;
        Ok(Imported { manifest, ..imported })
    }

    fn import_archive(&self, path: &Path, size: u64, tag: Option<&str>) -> Result<Imported, ImportError> {
        let mut file = File::open(path).map_err(ImportError::io("open source", path))?;
        let failed = |error| ImportError::io("read source", path)(error);
        let mut start = Vec::new();
        (&mut file).take(512).read_to_end(&mut start).map_err(failed)?;
        if let Some(what) = compression::unsupported(&start) {
            return Err(ImportError::Format { path: self.request.source.clone().into(), what });
        }
        file.seek(SeekFrom::Start(0)).map_err(failed)?;
        // Identify the archive first: one that was imported before need not be unpacked again.
        self.meter.phase(Phase::Reading, size)?;
        let archive = self.digest_of(&mut file).map_err(failed)?;
        let origin = self.origin("archive", &archive);
        self.meter.go_on()?;
        if tag.is_none()
            && let Some(imported) = self.known(&origin)?
        {
            return Ok(imported);
        }
        file.seek(SeekFrom::Start(0)).map_err(failed)?;
        self.meter.phase(Phase::Reading, size)?;
        let stage = self.store.stage()?;
        let mut build = self.build(&stage)?;
        let told = |source| compression::read_error(source, "", &self.request.limits);
        let mut bytes = Hashing::new(Metered { inner: file, meter: self.meter });
        let content = compression::open(&mut bytes, None, &self.request.limits).map_err(told)?;
        archive::unpack(content, EndMark::Required, &mut build)?;
        let (tree, left_out) = build.finish()?;
        if bytes.seen().0 != archive {
            return Err(ImportError::Unusable { found: path.to_owned(), why: "changed while it was read" });
        }
        if let Ok(layout) = Layout::find(tree) {
            let aside = stage.path().join("layout");
            fs::rename(stage.rootfs(), &aside).map_err(ImportError::io("set aside", &aside))?;
            return self.import_layout(layout, &stage, tag);
        }
        if tag.is_some() {
            return Err(self.has_no_tags());
        }
        self.keep(&stage, Staged { image: None, left_out }, Some(origin))
    }

    /// Describes the staged tree, compares it with the expected digest, and moves it to its place.
    fn keep(&self, stage: &Stage, staged: Staged, origin: Option<Digest>) -> Result<Imported, ImportError> {
        let Staged { image, left_out } = staged;
        self.editions_differ.set(left_out.has_xattrs);
        let is_of_incus = image.is_none() && self.unwrap_incus(stage)?;
        if ["upper", "rootfs", "area.img"].iter().any(|part| stage.rootfs().join(".quorate").join(part).exists()) {
            return Err(ImportError::Export);
        }
        self.meter.phase(Phase::Checking, 0)?;
        let described = tree::describe(&mut folder::open_at(&stage.rootfs())?, self.edition, self.meter)?;
        let digest = described.digest();
        // A digest names the tree without them. For a distribution's image there is nothing better to be had.
        let accepts_loss = self.request.expected == Some(digest)
            || self.request.expected.is_none() && matches!(self.request.kind, Source::Catalogue(_));
        let losses = [
            ("file capabilities", "capabilities", &left_out.incapable),
            ("ACLs or extended attributes", "attributes", &left_out.without_xattrs),
        ];
        let options: Vec<&str> = losses.iter().filter(|(.., files)| !files.is_empty()).map(|it| it.1).collect();
        let option = options.join(",");
        for (what, _, files) in losses {
            if let Some(file) = files.first().filter(|_| !accepts_loss) {
                let way_out = match self.request.expected {
                    Some(_) => format!("without them the template has digest {digest}, not the one that is expected"),
                    None => format!("`--leave-out {option}` imports the rest, and so does `--digest {digest}`"),
                };
                return Err(ImportError::Incapable { what, file: file.to_string(), way_out });
            }
        }
        self.expect(digest)?;
        self.meter.phase(Phase::Keeping, 0)?;
        let (kept, was_there) = self.store.keep(stage, &described, &self.request.claim)?;
        let mut notes = notes(image.as_ref(), &left_out, &described.high_ids);
        if is_of_incus {
            notes.push("this is an image of Incus or LXD; its metadata and its file templates are left out".to_owned());
        }
        if self.edition == Edition::First && left_out.has_xattrs {
            let note = "the given digest is that of the files without their ACLs and extended attributes, so these are left out, \
                        and groups have the rights of the ACLs' masks; import it without the digest to keep them";
            notes.push(note.to_owned());
        }
        if let Some(origin) = origin {
            let known = SourceRecord { digest: digest.to_string(), image: image.clone(), notes: notes.clone() };
            self.store.remember(&origin, &known)?;
        }
        let path = Store::path_of(&digest);
        let StoredTemplate { entries, bytes, .. } = kept;
        Ok(Imported {
            digest,
            entries,
            bytes,
            path,
            image,
            manifest: None,
            notes,
            was_there,
            architecture: "",
            version: String::new(),
        })
    }

    /// Reduces an image of Incus to its root file system. Returns whether the staged tree was one.
    fn unwrap_incus(&self, stage: &Stage) -> Result<bool, ImportError> {
        if self.edition == Edition::First {
            return Ok(false);
        }
        let root = match incus::find(&mut folder::open_at(&stage.rootfs())?) {
            Found::Root(root) => Some(root),
            Found::NoRoot if self.request.layer == Layer::Base => None,
            Found::NoRoot | Found::Nothing => return Ok(false),
        };
        self.editions_differ.set(true);
        let why = "has the metadata of Incus or LXD, but no directory `rootfs`; give the image's rootfs.tar.xz, or \
             its rootfs.squashfs unpacked by `unsquashfs`";
        let root = root.ok_or_else(|| ImportError::Unusable { found: self.request.source.clone().into(), why })?;
        stage.narrow_to(root).map(|()| true)
    }

    fn digest_of(&self, file: &mut File) -> std::io::Result<Digest> {
        let mut bytes = Hashing::new(Metered { inner: file, meter: self.meter });
        let mut chunk = vec![0; 256 << 10];
        while bytes.read(&mut chunk)? > 0 && self.meter.go_on().is_ok() {}
        Ok(bytes.seen().0)
    }

    /// Identifies the source for `Store::known`. The same source gives another tree under another policy.
    fn origin(&self, kind: &str, source: &Digest) -> Digest {
        let over = if self.request.layer == Layer::Over { " over others" } else { "" };
        let edition = if self.edition == Edition::Current { " edition 2" } else { "" };
        origin_of(kind, source, &format!("{:?}{over}{edition}", self.request.policy))
    }

    fn known(&self, origin: &Digest) -> Result<Option<Imported>, ImportError> {
        let Some((known, _)) = self.store.known(origin) else { return Ok(None) };
        let Ok(digest) = known.digest.parse() else { return Ok(None) };
        self.expect(digest).inspect_err(|_| self.editions_differ.set(true))?;
        // The template may have been discarded a moment ago. It is imported again then.
        let Some(kept) = self.store.claim(&digest, &self.request.claim)? else { return Ok(None) };
        Ok(Some(Imported {
            digest,
            entries: kept.entries,
            bytes: kept.bytes,
            path: Store::path_of(&digest),
            image: known.image,
            manifest: None,
            notes: known.notes,
            was_there: true,
            architecture: "",
            version: String::new(),
        }))
    }

    fn expect(&self, found: Digest) -> Result<(), ImportError> {
        match self.request.expected {
            Some(wanted) if wanted != found => {
                Err(ImportError::Digest { what: format!("the tree of {}", self.request.source), wanted, found })
            }
            _ => Ok(()),
        }
    }
}

/// Returns the remarks for the user, one sentence each.
fn notes(image: Option<&Image>, left_out: &LeftOut, high_ids: &[TreePath]) -> Vec<String> {
    let user = image.map(|image| image.user.as_str()).filter(|user| !matches!(*user, "" | "root" | "0" | "0:0"));
    let user = user.map(|user| format!("new containers of this image run as {user:?}; `--user root` changes that"));
    let counts = left_out.counts.iter().map(|(what, count)| format!("left out: {what} ({count})"));
    let about_files = [
        listing(
            "the storage cannot keep file capabilities, so only root can use what they allow in",
            &left_out.incapable,
        ),
        listing(
            "ACLs or extended attributes are lost, because the storage cannot keep them or the template lacks a user or group \
             that they name; the mode gives nobody more than the ACL did in",
            &left_out.without_xattrs,
        ),
        listing(
            &format!(
                "system containers have no users and groups above {ID_MAX}, so even their root cannot change or remove"
            ),
            high_ids,
        ),
    ];
    user.into_iter().chain(counts).chain(about_files.into_iter().flatten()).collect()
}

/// Returns `text` followed by the first of `files`, or `None` if there are none.
fn listing(text: &str, files: &[TreePath]) -> Option<String> {
    let named: Vec<String> = files.iter().take(NAMED_MAX).map(TreePath::to_string).collect();
    let more = match files.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!files.is_empty()).then(|| format!("{text} {}{more}", named.join(", ")))
}
