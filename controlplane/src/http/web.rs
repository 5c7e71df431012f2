//! Serves the files of the web UI, and keeps other web sites from using the API through an operator's browser. A
//! cluster without accounts has no other protection against them.

use std::net::IpAddr;

use http::{HeaderMap, HeaderName, Method, Request, header};
use proto::Problem;
use tls::{Caller, Way};
use tonic::Code;

use crate::rpc::cookies::FETCH_SITE;

/// The files in `controlplane/page/`, by their path in it.
static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/page_files.inc"));

/// Headers of every file. The policy allows the web UI's own files and calls, and no text to become markup or code.
pub const HEADERS: [(HeaderName, &str); 3] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
];

/// Returns the type and the content of the file at `path`.
pub fn file(path: &str) -> Option<(&'static str, &'static [u8])> {
    let name = if path == "/" { "index.html" } else { path.strip_prefix("/page/")? };
    let (_, content) = FILES.iter().find(|(known, _)| *known == name)?;
    let content_type = match name.rsplit('.').next()? {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        "LICENSE" => "text/plain; charset=utf-8",
        _ => "text/javascript; charset=utf-8",
    };
    Some((content_type, content))
}

/// Refuses a call that a browser makes for another site. `names` are the host names of this member.
pub fn admit<B>(request: &Request<B>, names: &[String]) -> Result<(), Problem> {
    let headers = request.headers();
    if let Some(site) = text(headers, FETCH_SITE) {
        let follows_link = request.method() == Method::GET && text(headers, "sec-fetch-dest") == Some("document");
        return if matches!(site, "same-origin" | "none") || follows_link { Ok(()) } else { Err(foreign_site()) };
    }
    let origin = text(headers, "origin");
    // Some programs call themselves Mozilla too, but name no language.
    let is_browser = headers.contains_key(header::ACCEPT_LANGUAGE)
        && text(headers, "user-agent").is_some_and(|agent| agent.starts_with("Mozilla/"));
    if origin.is_none() && !is_browser {
        return Ok(());
    }
    let host = text(headers, "host").or(request.uri().authority().map(|it| it.as_str())).unwrap_or_default();
    if origin.is_some_and(|origin| origin.split_once("://").is_none_or(|(_, from)| !from.eq_ignore_ascii_case(host))) {
        return Err(foreign_site());
    }
    // A site can point its own name at this member (DNS rebinding). With encryption its certificate would not fit.
    let is_plain = request.extensions().get::<Caller>().is_none_or(|caller| caller.way == Way::Plain);
    let name = without_port(host);
    if is_plain && name.parse::<IpAddr>().is_err() && !names.iter().any(|known| known.eq_ignore_ascii_case(name)) {
        let text = format!("{name:?} is not a host name of this member, so another site may be using that name");
        return Err(Problem::new(Code::PermissionDenied, "unknown-host", text)
            .hint("open it by its IP address, or start quorated with `--tls-name NAME`"));
    }
    Ok(())
}

fn text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

fn without_port(host: &str) -> &str {
    match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    }
}

fn foreign_site() -> Problem {
    Problem::new(Code::PermissionDenied, "foreign-site", "another web site may not call this API")
        .hint("use the web UI of this member; a proxy in front of it must keep the Host header")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::cookies::FETCH_SITE;

    fn refusal(verb: &str, headers: &[(&str, &str)]) -> Option<String> {
        let request = Request::builder().method(verb).uri("/v1/nodes");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        admit(&request.body(()).expect("a request"), &["m1".to_owned()]).err().map(|it| it.reason.to_string())
    }

    #[test]
    fn programs_and_the_own_page_are_let_in() {
        assert_eq!(refusal("POST", &[("host", "any.example:7440")]), None);
        assert_eq!(refusal("GET", &[("host", "any.example"), ("user-agent", "Mozilla/5.0 PowerShell/7")]), None);
        for host in ["10.0.0.1:7440", "[2001:db8::1]:7440", "M1:7440", "m1"] {
            assert_eq!(refusal("POST", &[("host", host), ("origin", &format!("http://{host}"))]), None, "{host}");
        }
        let by_proxy = [("host", "127.0.0.1:7440"), ("origin", "https://q.example"), (FETCH_SITE, "same-origin")];
        assert_eq!(refusal("POST", &by_proxy), None);
        assert_eq!(refusal("GET", &[(FETCH_SITE, "cross-site"), ("sec-fetch-dest", "document")]), None);
    }

    #[test]
    fn other_sites_are_refused() {
        for origin in ["http://other.example", "http://10.0.0.1:8080", "null"] {
            let found = refusal("POST", &[("host", "10.0.0.1:7440"), ("origin", origin)]);
            assert_eq!(found.as_deref(), Some("foreign-site"), "{origin}");
        }
        for site in ["cross-site", "same-site"] {
            let found = refusal("POST", &[(FETCH_SITE, site), ("sec-fetch-dest", "document")]);
            assert_eq!(found.as_deref(), Some("foreign-site"), "{site}");
        }
        let host = ("host", "other.example:7440");
        assert_eq!(refusal("POST", &[host, ("origin", "http://other.example:7440")]).as_deref(), Some("unknown-host"));
        let read = [host, ("user-agent", "Mozilla/5.0"), ("accept-language", "en")];
        assert_eq!(refusal("GET", &read).as_deref(), Some("unknown-host"));
    }

    #[test]
    fn the_page_is_embedded_and_small() {
        assert!(file("/").is_some() && file("/page/main.js").is_some() && file("/page/../Cargo.toml").is_none());
        let index = String::from_utf8_lossy(file("/").expect("the index").1);
        let kib = |counts: &dyn Fn(&str) -> bool| {
            FILES.iter().filter(|(name, _)| counts(name)).map(|(_, content)| content.len()).sum::<usize>() / 1024
        };
        for (part, size, kib_max) in [
            ("the first view", kib(&|name| index.contains(&format!("/page/{name}"))), 80),
            ("all own files", kib(&|name| !name.starts_with("vendor/")), 280),
            ("the libraries", kib(&|name| name.starts_with("vendor/")), 500),
        ] {
            assert!(size <= kib_max, "{part}: {size} KiB are more than {kib_max} KiB");
        }
    }

    #[test]
    fn the_terminal_is_embedded_with_its_licence() {
        for (extension, expected) in [("mjs", "text/javascript"), ("css", "text/css"), ("LICENSE", "text/plain")] {
            let (content_type, _) = file(&format!("/page/vendor/xterm.{extension}")).expect("an embedded file");
            assert!(content_type.starts_with(expected), "{extension}: {content_type}");
        }
    }
}
