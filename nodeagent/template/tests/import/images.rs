//! Images: how layers are combined, which digests are checked, and which kinds are refused.

use template::{Digest, EntryError, Image, ImportError, ImportRequest, Layer};

use super::support::*;

fn plain(content: Vec<u8>) -> (&'static str, Vec<u8>, Vec<u8>) {
    (LAYER, content.clone(), content)
}

/// Returns an image of three layers with different compressions. The upper ones change and remove files of the lower ones.
fn image() -> ImageParts {
    let base = Tar::default()
        .file("etc/motd", b"old")
        .file("etc/gone", b"x")
        .file("var/cache/a", b"x")
        .file("var/cache/b", b"x")
        .file("bin/tool", b"1")
        .link("lib", "usr/lib")
        .end();
    let middle = Tar::default()
        .file("etc/motd", b"new")
        .file("etc/.wh.gone", b"")
        .file("var/cache/c", b"x")
        .file("var/cache/.wh..wh..opq", b"")
        .folder("lib")
        .file("lib/own", b"x")
        .end();
    let top = Tar::default().file(".wh.bin", b"").file("bin/other", b"2").file("never/.wh.there", b"").end();
    ImageParts::new(&[
        (LAYER, base.clone(), base),
        ("application/vnd.oci.image.layer.v1.tar+gzip", gzip(&middle), middle),
        ("application/vnd.oci.image.layer.v1.tar+zstd", zstd(&top), top),
    ])
}

/// Returns an archive of the tree that the image comes to.
fn flat() -> Vec<u8> {
    Tar::default()
        .file("etc/motd", b"new")
        .file("var/cache/c", b"x")
        .file("lib/own", b"x")
        .file("bin/other", b"2")
        .end()
}

fn refused_image(image: &ImageParts) -> ImportError {
    let fixture = Fixture::new();
    image.write(&fixture.beside("layout"));
    refused(&fixture, fixture.import(fixture.beside("layout")))
}

#[test]
fn an_image_is_the_tree_its_layers_make_and_says_how_it_is_run() {
    let fixture = Fixture::new();
    image().write(&fixture.beside("layout"));
    let imported = fixture.import(fixture.beside("layout")).expect("imports");
    assert_eq!(imported.digest, fixture.import_tar(&flat()).expect("imports").digest);
    let said = Image {
        command: vec!["/init".into(), "--loud".into()],
        env: vec!["A=b".into()],
        working_dir: "/srv".into(),
        user: "web".into(),
        stop_signal: String::new(),
    };
    assert_eq!(imported.image, Some(said.clone()));
    assert_eq!(imported.notes, ["new containers of this image run as \"web\"; `--user root` changes that"]);
    let again = fixture.import(fixture.beside("layout")).expect("imports");
    assert!(again.was_there && again.image == Some(said));
}

#[test]
fn application_template_cannot_remove_files_of_the_os() {
    let import = |image: &ImageParts, fixture: &Fixture| {
        image.write(&fixture.beside("layout"));
        run(&ImportRequest { layer: Layer::Over, ..fixture.order(fixture.beside("layout")) })
    };
    let fixture = Fixture::new();
    let error = refused(&fixture, import(&image(), &fixture));
    bad_entry(&error, "never/.wh.there", &EntryError::WhiteoutBeneath);
    // An image may remove its own files. An opaque folder has no effect on the OS below it.
    let lower = Tar::default().file("srv/app/old", b"x").file("srv/app/kept", b"x").end();
    let upper = Tar::default().file("srv/app/.wh.old", b"").folder("opt").file("opt/.wh..wh..opq", b"").end();
    let fixture = Fixture::new();
    let imported = import(&ImageParts::new(&[plain(lower), plain(upper)]), &fixture).expect("imports");
    let root = fixture.root(&imported);
    assert!(root.join("srv/app/kept").exists() && !root.join("srv/app/old").exists() && root.join("opt").is_dir());
    assert!(imported.notes.iter().any(|note| note.contains("whiteouts of the OS below (1)")), "{imported:?}");
}

#[test]
fn an_archive_of_a_layout_is_the_same_image() {
    let fixture = Fixture::new();
    let image = image();
    let mut tar = Tar::default()
        .file("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#)
        .file("index.json", image.index.to_string().as_bytes());
    for (digest, blob) in &image.blobs {
        tar = tar.file(&format!("blobs/sha256/{}", digest.hex()), blob);
    }
    let imported = fixture.import_tar(&tar.end()).expect("imports");
    assert_eq!(imported.digest, fixture.import_tar(&flat()).expect("imports").digest);
    assert!(imported.image.is_some());
}

#[test]
fn indexes_within_indexes_lead_to_the_manifest_for_this_machine() {
    let mut image = image();
    let ours = image.index["manifests"][0].clone();
    let mut other = ours.clone();
    other["platform"]["architecture"] = "s390x".into();
    let mut attestation = ours.clone();
    attestation["platform"] = serde_json::json!({"os": "unknown", "architecture": "unknown"});
    let inner = serde_json::json!({"schemaVersion": 2, "manifests": [other, attestation, ours]});
    let inner = image.blob("application/vnd.oci.image.index.v1+json", inner.to_string().into_bytes());
    image.index = serde_json::json!({"schemaVersion": 2, "manifests": [inner]});
    let fixture = Fixture::new();
    image.write(&fixture.beside("layout"));
    fixture.import(fixture.beside("layout")).expect("imports");
}

fn named(name: &str) -> serde_json::Value {
    serde_json::json!({"org.opencontainers.image.ref.name": name})
}

#[test]
fn tag_after_the_path_chooses_an_image() {
    let (mut both, mut db) = (image(), ImageParts::new(&[plain(Tar::default().file("db", b"x").end())]));
    let (mut first, mut second) = (both.point(), db.point());
    (first["annotations"], second["annotations"]) = (named("web"), named("example.org/db:1"));
    both.blobs.append(&mut db.blobs);
    both.index["manifests"] = serde_json::json!([first, second]);
    let fixture = Fixture::new();
    both.write(&fixture.beside("layout"));
    fixture.file("saved.tar", &saved(&image()).end());
    fixture.file("flat.tar", &flat());
    fixture.file("flat.tar:1", &flat());
    let has_db = |source: &str| fixture.import(fixture.beside(source)).map(|it| fixture.root(&it).join("db").exists());
    for (source, expected) in
        [("layout:example.org/db:1", true), ("layout:web", false), ("saved.tar:web:1", false), ("flat.tar:1", false)]
    {
        assert_eq!(has_db(source).expect("imports"), expected, "{source}");
    }
    for (source, words) in [
        ("layout:mail", "no tag mail; it has web, example.org/db:1"),
        ("saved.tar:web:2", "no tag web:2; it has web:1"),
        ("flat.tar:2", "is not an image"),
    ] {
        let error = has_db(source).expect_err("there is no such image").line();
        assert!(error.contains(words), "{error}");
    }
}

/// `umoci insert` writes neither the last padding nor the end mark.
#[test]
fn layer_may_end_after_a_whole_entry_and_nowhere_else() {
    let whole = Tar::default().file("a", b"12345").extended(&[("path", b"b")]).file("c", b"12345").end();
    let imports = |bytes: usize| {
        let fixture = Fixture::new();
        ImageParts::new(&[plain(whole[..bytes].to_vec())]).write(&fixture.beside("layout"));
        fixture.import(fixture.beside("layout")).is_ok()
    };
    assert_eq!([517, 1_024, 2_565].map(imports), [true; 3]);
    // Within a header, a file, its padding, and after an extended header.
    assert_eq!([100, 512, 516, 600, 1_100, 2_048, 2_564].map(imports), [false; 7]);
    assert!(Fixture::new().import_tar(&whole[..517]).is_err(), "nothing shows that a plain archive is whole");
}

/// almalinux:10 has such an index. Any node of the cluster may run the template, so the build for the oldest processors is taken.
#[test]
fn of_builds_for_several_generations_of_processors_the_most_general_is_taken() {
    let mut image = image();
    let general = image.index["manifests"][0].clone();
    let other = |content: &[u8]| {
        let content = Tar::default().file("a", content).end();
        ImageParts::new(&[plain(content)])
    };
    let mut manifests = Vec::new();
    for variant in ["v3", "v2"] {
        let mut build = other(variant.as_bytes());
        let mut manifest = build.point();
        manifest["platform"]["variant"] = variant.into();
        manifests.push(manifest);
        image.blobs.append(&mut build.blobs);
    }
    let mut import = |manifests: &[serde_json::Value]| {
        let fixture = Fixture::new();
        image.index["manifests"] = manifests.into();
        image.write(&fixture.beside("layout"));
        let imported = fixture.import(fixture.beside("layout")).expect("imports");
        std::fs::read_to_string(fixture.root(&imported).join("a")).unwrap_or_default()
    };
    assert_eq!(import(&manifests), "v2");
    manifests.extend([general.clone(), general]);
    assert_eq!(import(&manifests), "", "one without a variant runs anywhere, and may be listed twice");
}

/// The files of an archive that `docker save` wrote before version 25, and `podman save` still does.
fn saved(image: &ImageParts) -> Tar {
    let digest =
        |part: &serde_json::Value| -> Digest { part["digest"].as_str().expect("text").parse().expect("a digest") };
    let config = digest(&image.manifest["config"]);
    let mut tar = Tar::default().file(&format!("{}.json", config.hex()), &image.blobs[&config]);
    let mut layers = Vec::new();
    for (number, layer) in image.manifest["layers"].as_array().expect("a list").iter().enumerate() {
        tar = tar.folder(&format!("{number}")).file(&format!("{number}/VERSION"), b"1.0");
        tar = tar.file(&format!("{number}/layer.tar"), &image.blobs[&digest(layer)]);
        layers.push(format!("{number}/layer.tar"));
    }
    let manifest = serde_json::json!([{
        "Config": format!("{}.json", config.hex()), "RepoTags": ["web:1"], "Layers": layers,
    }]);
    tar.file("manifest.json", manifest.to_string().as_bytes())
}

#[test]
fn archives_of_docker_save_and_podman_save_are_images() {
    let fixture = Fixture::new();
    let imported = fixture.import_tar(&saved(&image()).end()).expect("imports");
    assert_eq!(imported.digest, fixture.import_tar(&flat()).expect("imports").digest);
    assert_eq!(imported.image.expect("an image").command, ["/init", "--loud"]);
    assert_eq!(imported.manifest, None, "no registry knows it by the digest of its configuration");
    let again = fixture.import_tar(&saved(&image()).end()).expect("imports");
    assert!(again.was_there && again.image.is_some());
}

/// Docker writes a layer that is there twice once, and a symbolic link.
#[test]
fn layers_behind_symbolic_links_are_found_and_links_that_lead_out_are_refused() {
    let content = Tar::default().file("a", b"x").end();
    let contents = [Digest::of(&content).to_string(), Digest::of(&content).to_string()];
    let config = serde_json::json!({
        "os": "linux", "architecture": arch(), "rootfs": {"type": "layers", "diff_ids": contents},
    });
    let manifest = br#"[{"Config": "c.json", "RepoTags": null, "Layers": ["1/layer.tar", "2/layer.tar"]}]"#;
    let import = |target: &str| {
        let fixture = Fixture::new();
        let archive = Tar::default()
            .file("manifest.json", manifest)
            .file("c.json", config.to_string().as_bytes())
            .file("1/layer.tar", &content)
            .link("2/layer.tar", target)
            .end();
        let imported = fixture.import_tar(&archive)?;
        assert_eq!(std::fs::read(fixture.root(&imported).join("a")).expect("read"), b"x");
        Ok(imported)
    };
    import("../1/layer.tar").expect("imports");
    for (target, why) in [
        ("../../../x", EntryError::Climbs),
        ("/etc/passwd", EntryError::Absolute),
        ("layer.tar", EntryError::ThroughLink),
    ] {
        bad_entry(&import(target).expect_err("leads out"), "2/layer.tar", &why);
    }
}

#[test]
fn saved_images_are_checked_and_must_be_alone() {
    let changed = |change: fn(&mut ImageParts)| {
        let mut image = image();
        change(&mut image);
        let fixture = Fixture::new();
        refused(&fixture, fixture.import_tar(&saved(&image).end()))
    };
    let error = changed(|image| {
        let layer: Digest = image.manifest["layers"][0]["digest"].as_str().expect("text").parse().expect("a digest");
        image.blobs.insert(layer, Tar::default().file("evil", b"x").end());
    });
    assert!(matches!(&error, ImportError::Digest { what, .. } if what.contains("0/layer.tar")), "{error}");
    let fixture = Fixture::new();
    let entry = r#"{"Config": "c.json", "RepoTags": ["NAME"], "Layers": []}"#;
    let two = format!("[{}, {}]", entry.replace("NAME", "web:1"), entry.replace("NAME", "db:1"));
    let error = refused(&fixture, fixture.import_tar(&Tar::default().file("manifest.json", two.as_bytes()).end()));
    assert!(error.line().ends_with("with PATH:TAG: web:1, db:1"), "{}", error.line());
    // A system may have a file of that name.
    let tree = Tar::default().file("manifest.json", br#"{"name": "app"}"#).file("version", b"1").end();
    assert_eq!(fixture.import_tar(&tree).expect("imports").image, None);
}

/// `skopeo copy … dir:` writes the manifest, and beside it blobs named by their digits.
#[test]
fn folder_of_skopeo_is_an_image() {
    let image = image();
    let fixture = Fixture::new();
    let folder = fixture.beside("folder");
    std::fs::create_dir(&folder).expect("folder");
    std::fs::write(folder.join("version"), "Directory Transport Version: 1.1\n").expect("write");
    std::fs::write(folder.join("manifest.json"), image.manifest.to_string()).expect("write");
    for (digest, blob) in &image.blobs {
        std::fs::write(folder.join(digest.hex()), blob).expect("write");
    }
    let imported = fixture.import(&folder).expect("imports");
    assert_eq!(imported.digest, fixture.import_tar(&flat()).expect("imports").digest);
    assert_eq!(imported.manifest, Some(Digest::of(image.manifest.to_string().as_bytes())));
}

#[test]
fn blobs_must_match_their_digests_and_sizes() {
    for place in 0..3 {
        let mut image = image();
        let layer: Digest =
            image.manifest["layers"][place]["digest"].as_str().expect("text").parse().expect("a digest");
        let blob = image.blobs.get_mut(&layer).expect("there");
        let middle = blob.len() / 2;
        blob[middle] ^= 1;
        let error = refused_image(&image);
        assert!(matches!(&error, ImportError::Digest { what, .. } if what.contains(&layer.hex())), "{error}");
    }
    let mut cut = image();
    let layer: Digest = cut.manifest["layers"][0]["digest"].as_str().expect("text").parse().expect("a digest");
    cut.blobs.get_mut(&layer).expect("there").pop();
    assert!(matches!(refused_image(&cut), ImportError::Size { .. }));
    let mut missing = image();
    missing.blobs.remove(&layer);
    assert!(matches!(refused_image(&missing), ImportError::Entry { .. }));
    for document in ["config", "manifest"] {
        let mut image = image();
        let digest = match document {
            "config" => image.manifest["config"]["digest"].clone(),
            _ => image.index["manifests"][0]["digest"].clone(),
        };
        let digest: Digest = digest.as_str().expect("text").parse().expect("a digest");
        image.blobs.get_mut(&digest).expect("there").push(b' ');
        assert_eq!(refused_image(&image).reason(), "wrong-digest", "{document}");
    }
}

#[test]
fn content_of_a_layer_must_match_its_digest() {
    let content = Tar::default().file("a", b"x").end();
    let other = Tar::default().file("a", b"y").end();
    let image = ImageParts::new(&[(LAYER, content, other)]);
    let error = refused_image(&image);
    assert!(matches!(&error, ImportError::Digest { what, .. } if what.starts_with("the content of layer")), "{error}");
}

#[test]
fn unknown_kinds_are_refused_by_name() {
    let foreign = "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip";
    let content = Tar::default().file("a", b"x").end();
    let image = ImageParts::new(&[(foreign, gzip(&content), content)]);
    assert!(matches!(refused_image(&image), ImportError::MediaType { found, .. } if found == foreign));
    let mut artifact = self::image();
    artifact.manifest["config"]["mediaType"] = "application/vnd.cncf.helm.config.v1+json".into();
    artifact.point();
    assert!(matches!(refused_image(&artifact), ImportError::MediaType { found, .. } if found.contains("helm")));
    let mut odd = self::image();
    odd.index["manifests"][0]["mediaType"] = "application/vnd.docker.distribution.manifest.v1+json".into();
    assert!(matches!(refused_image(&odd), ImportError::MediaType { found, .. } if found.ends_with("manifest.v1+json")));
    let mut long = self::image();
    long.index["manifests"][0]["digest"] = format!("sha512:{}", "0".repeat(128)).into();
    assert_eq!(refused_image(&long).reason(), "wrong-digest");
}

#[test]
fn images_for_other_machines_and_sources_with_several_are_refused() {
    let mut other = image();
    other.index["manifests"][0]["platform"]["architecture"] = "s390x".into();
    let error = refused_image(&other);
    assert!(matches!(&error, ImportError::Platform { found, .. } if found == "linux/s390x"), "{error}");
    let mut two = image();
    let mut first = two.index["manifests"][0].clone();
    let mut second = ImageParts::new(&[plain(Tar::default().end())]).index["manifests"][0].clone();
    (first["annotations"], second["annotations"]) = (named("web"), named("db"));
    two.index["manifests"] = serde_json::json!([first, second]);
    let error = refused_image(&two).line();
    assert!(error.ends_with("the source holds 2 images; choose one with PATH:TAG: web, db"), "{error}");
    let mut none = image();
    none.index["manifests"] = serde_json::json!([]);
    assert!(matches!(refused_image(&none), ImportError::Platform { .. }));
}

#[test]
fn layers_harm_no_more_than_archives_do() {
    let escape = |layer: Tar| {
        let base = Tar::default().link("out", "../../..").file("keep/me", b"x").end();
        let error = refused_image(&ImageParts::new(&[plain(base), plain(layer.end())]));
        let ImportError::Entry { path, source } = error else { panic!("{}", error.line()) };
        (path, source)
    };
    assert_eq!(escape(Tar::default().file("out/evil", b"x")), ("out/evil".into(), EntryError::ThroughLink));
    assert_eq!(escape(Tar::default().file("keep/.wh...", b"")), ("keep/.wh...".into(), EntryError::WhiteoutName));
    assert_eq!(escape(Tar::default().file("keep/.wh..", b"")), ("keep/.wh..".into(), EntryError::WhiteoutName));
    assert_eq!(escape(Tar::default().file(".wh.", b"")), (".wh.".into(), EntryError::WhiteoutName));
    assert_eq!(escape(Tar::default().file("out/.wh.etc", b"")), ("out/.wh.etc".into(), EntryError::ThroughLink));
    assert_eq!(
        escape(Tar::default().file("out/.wh..wh..opq", b"")),
        ("out/.wh..wh..opq".into(), EntryError::ThroughFile)
    );
    assert_eq!(escape(Tar::default().file("a", b"x").file("a", b"y")), ("a".into(), EntryError::Twice));
    assert_eq!(escape(Tar::default().file("new/x", b"x").file("new", b"y")), ("new".into(), EntryError::Twice));
}

#[test]
fn a_removal_spares_what_its_own_layer_brought() {
    let base = Tar::default().file("d/lower", b"x").file("d/deep/lower", b"x").end();
    let layer = Tar::default().file("d/upper", b"x").file("d/deep/upper", b"x").file(".wh.d", b"").end();
    let fixture = Fixture::new();
    ImageParts::new(&[plain(base), plain(layer)]).write(&fixture.beside("layout"));
    let imported = fixture.import(fixture.beside("layout")).expect("imports");
    let expected = Tar::default().file("d/upper", b"x").file("d/deep/upper", b"x").end();
    assert_eq!(imported.digest, fixture.import_tar(&expected).expect("imports").digest);
}
