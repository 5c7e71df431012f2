//! Serves one image as a registry or a catalogue does, as far as clients ask. The server ends with the test's process.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::json;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

/// Serves an image with the single `layer`, a tar archive packed by gzip. Returns its reference,
/// `127.0.0.1:PORT/team/app:1`.
pub fn serve(layer: &Path) -> String {
    let packed = std::fs::read(layer).expect("a layer");
    let unpacked = Command::new("gzip").arg("-dc").arg(layer).output().expect("gzip runs").stdout;
    let config = json!({
        "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }, "os": "linux", "config": {},
        "rootfs": { "type": "layers", "diff_ids": [digest(&unpacked)] },
    });
    let config = config.to_string().into_bytes();
    let described = |kind: &str, blob: &[u8]| json!({ "mediaType": kind, "digest": digest(blob), "size": blob.len() });
    let manifest = json!({
        "schemaVersion": 2, "mediaType": MANIFEST,
        "config": described(CONFIG, &config), "layers": [described(LAYER, &packed)],
    });
    let manifest = manifest.to_string().into_bytes();
    let mut answers = BTreeMap::from([("/v2/".to_owned(), (CONFIG, b"{}".to_vec()))]);
    for blob in [config, packed] {
        answers.insert(format!("/v2/team/app/blobs/{}", digest(&blob)), ("application/octet-stream", blob));
    }
    for name in ["1".to_owned(), digest(&manifest)] {
        answers.insert(format!("/v2/team/app/manifests/{name}"), (MANIFEST, manifest.clone()));
    }
    format!("{}/team/app:1", listen(answers))
}

/// Serves `archive` as `debian/13` in the layout of images.linuxcontainers.org, with the checksum of `promised`. Returns the
/// URL of the server, and the path of the archive there.
pub fn serve_catalogue(archive: &[u8], promised: &[u8]) -> (String, String) {
    let arch = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let path = format!("images/debian/trixie/{arch}/default/20260318_07:42/rootfs.tar.xz");
    let item = |kind: &str, path: &str| json!({ "ftype": kind, "path": path, "size": promised.len(), "sha256": digest(promised)[7..] });
    let product = |arch: &str, path: &str| {
        json!({
            "aliases": "debian/trixie/default,debian/13/default,debian/trixie,debian/13", "arch": arch, "os": "Debian",
            "release": "trixie", "release_title": "trixie", "variant": "default", "requirements": {},
            "versions": {
                "20260317_05:24": { "items": { "root.tar.xz": item("root.tar.xz", "gone") } },
                "20260318_07:42": { "items": { "root.squashfs": item("squashfs", "other"), "root.tar.xz": item("root.tar.xz", path) } },
            },
        })
    };
    let products = json!({ format!("debian:trixie:{arch}:default"): product(arch, &path), "debian:trixie:s390x:default": product("s390x", "other") });
    let images = json!({ "content_id": "images", "datatype": "image-downloads", "format": "products:1.0", "products": products });
    let entry = json!({ "datatype": "image-downloads", "path": "streams/v1/images.json", "format": "products:1.0", "products": [] });
    let index = json!({ "format": "index:1.0", "index": { "images": entry } });
    let answers = [
        ("/streams/v1/index.json".to_owned(), ("application/json", index.to_string().into_bytes())),
        ("/streams/v1/images.json".to_owned(), ("application/json", images.to_string().into_bytes())),
        (format!("/{path}"), ("application/octet-stream", archive.to_vec())),
    ];
    (format!("http://{}", listen(answers.into())), path)
}

/// Serves `archive` as `archlinux` and `debian/13` in files of type `kind`. Lists the builds 1 to 3, but has only those
/// up to `newest`. Returns the URL of the server.
pub fn serve_lagging_catalogue(archive: &[u8], kind: &str, newest: u8) -> String {
    let sha256 = &digest(archive)[7..];
    let build = |path: &str| json!({ "items": { kind: { "ftype": kind, "path": path, "sha256": sha256 } } });
    let versions = json!({ "build1": build("1"), "build2": build("2"), "build3": build("3") });
    let product = |aliases: &str| json!({ "aliases": aliases, "arch": std::env::consts::ARCH, "versions": versions });
    let images = json!({ "products": { "a": product("archlinux/current,archlinux"), "d": product("debian/13") } });
    let index = json!({ "index": { "images": { "datatype": "image-downloads", "path": "images.json" } } });
    let lists = [("/streams/v1/index.json", index), ("/images.json", images)];
    let lists = lists.map(|(path, list)| (path.to_owned(), ("application/json", list.to_string().into_bytes())));
    let files = (1..=newest).map(|build| (format!("/{build}"), ("application/octet-stream", archive.to_vec())));
    format!("http://{}", listen(files.chain(lists).collect()))
}

fn listen(answers: BTreeMap<String, (&'static str, Vec<u8>)>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| answer(&stream, &answers)));
    address
}

fn answer(mut stream: &TcpStream, answers: &BTreeMap<String, (&str, Vec<u8>)>) {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let Some(request) = lines.next() else { return };
    lines.find(String::is_empty);
    let found = answers.get(request.split(' ').nth(1).unwrap_or_default());
    let (status, kind, body) = match found {
        Some((kind, body)) => ("200 OK", *kind, body.as_slice()),
        None => ("404 Not Found", CONFIG, &b"{}"[..]),
    };
    let length = body.len();
    let head =
        format!("HTTP/1.1 {status}\r\ncontent-type: {kind}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n");
    // The client may be gone and needs no answer then.
    let _ = stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body));
}

fn digest(bytes: &[u8]) -> String {
    let mut sum = Command::new("sha256sum");
    let mut sum = sum.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("sha256sum runs");
    sum.stdin.take().expect("piped").write_all(bytes).expect("it listens");
    let said = sum.wait_with_output().expect("it ends").stdout;
    format!("sha256:{}", String::from_utf8_lossy(&said[..64]))
}
