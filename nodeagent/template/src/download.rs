//! Downloads files from web servers. A download that begins with HTTPS follows no redirect to plain HTTP.

use std::io::Write;
use std::time::Duration;

use reqwest::Url;

use crate::error::ImportError;
use crate::progress::Meter;
use crate::registry::{self, CONNECT_WITHIN, Http, SILENT_MAX};

/// A user name and its password or token.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    pub username: String,
    pub password: String,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "login of {}", self.username)
    }
}

pub struct Download<'a> {
    pub url: Url,
    pub login: Option<&'a Login>,
    pub bytes_max: u64,
}

/// Checks a URL that a user has given.
pub fn parse(text: &str, http: Http) -> Result<Url, ImportError> {
    let refused = |why| ImportError::Source { source_text: text.to_owned(), why };
    let url = Url::parse(text).map_err(|_| refused("it is not a valid URL"))?;
    match url.scheme() {
        _ if url.password().is_some() => Err(ImportError::Source {
            source_text: url.host_str().unwrap_or_default().to_owned(),
            why: "its URL has a password, which logs would show; use --username",
        }),
        "https" => Ok(url),
        "http" if http == Http::Allowed || url.host_str().is_some_and(registry::is_loopback) => Ok(url),
        "http" => Err(refused("it could be altered in transit; use https://, or --plain-http with --digest")),
        _ => Err(refused("only https:// and http:// are supported")),
    }
}

/// Whether the server refuses the request for the file. Any other failure is left to the download.
pub fn is_missing(url: &Url, meter: &Meter<'_>) -> bool {
    // The limit ends the request after its headers. Not every mirror answers HEAD.
    let probe = Download { url: url.clone(), login: None, bytes_max: 0 };
    let Err(ImportError::Download { source, .. }) = probe.run(&mut std::io::sink(), meter, &|_| Ok(())) else {
        return false;
    };
    let status = source.downcast_ref::<reqwest::Error>().and_then(reqwest::Error::status);
    // Servers differ in their code for a missing file: object stores answer 403.
    status.is_some_and(|status| status.is_client_error())
}

impl Download<'_> {
    /// Writes the file to `into`. `begin` gets its size first, or 0 if the server does not tell it.
    pub fn run(
        &self,
        into: &mut dyn Write,
        meter: &Meter<'_>,
        begin: &dyn Fn(u64) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        let failed = |error: reqwest::Error| self.failed(error.without_url());
        // Fails if a provider is installed already, which serves as well.
        #[expect(deprecated, reason = "see rustls in Cargo.toml")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let client = reqwest::Client::builder().user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")));
        let client =
            client.https_only(self.url.scheme() == "https").connect_timeout(CONNECT_WITHIN).read_timeout(SILENT_MAX);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| self.failed(error))?;
        let all = async {
            let mut request = client.build().map_err(failed)?.get(self.url.clone());
            if let Some(Login { username, password }) = self.login {
                request = request.basic_auth(username, Some(password));
            }
            let mut response = request.send().await.and_then(|it| it.error_for_status()).map_err(failed)?;
            let mut bytes = response.content_length().unwrap_or(0);
            self.limit(bytes).and_then(|()| begin(bytes))?;
            bytes = 0;
            while let Some(part) = response.chunk().await.map_err(failed)? {
                bytes += part.len() as u64;
                self.limit(bytes)?;
                into.write_all(&part).map_err(|error| self.failed(error))?;
                meter.bytes(part.len() as u64);
                meter.go_on()?;
            }
            Ok(())
        };
        let done = runtime.block_on(async {
            tokio::select! {
                done = all => done,
                error = registry::called_off(meter) => Err(error),
            }
        });
        // A lookup of the name may still hang.
        runtime.shutdown_timeout(Duration::ZERO);
        done
    }

    fn limit(&self, bytes: u64) -> Result<(), ImportError> {
        if bytes > self.bytes_max {
            Err(ImportError::TooMuch { what: "bytes to download", max: self.bytes_max })
        } else {
            Ok(())
        }
    }

    /// Leaves out the query, which may hold a token.
    pub fn failed(&self, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> ImportError {
        let url = self.url.as_str().split('?').next().unwrap_or_default().to_owned();
        ImportError::Download { url, source: source.into() }
    }
}
