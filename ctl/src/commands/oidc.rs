//! `oidc`: sets up logins to the web UI with the company's OpenID Connect provider.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use proto::v1;

use super::account::{Role, role_word};
use crate::masks;
use crate::output::{table, word};
use crate::session::Session;

#[derive(Subcommand)]
pub enum Oidc {
    /// Turns OIDC on, or changes the provider's settings. Omitted options keep their values
    #[command(after_help = "The first time, it needs --issuer, --client-id and --redirect-url.")]
    Set(Settings),
    /// Shows the provider and the mappings
    #[command(aliases = ["list", "ls"])]
    Show,
    /// Gives a role to a group or a person; of several mappings, the highest role counts
    Map {
        #[command(flatten)]
        who: Who,
        /// Role that the mapping gives
        #[arg(long, value_enum)]
        role: Role,
    },
    /// Removes a mapping, and ends the logins of people who have no other
    Unmap(Who),
    /// Turns OIDC off, removes all mappings, and ends all logins by OIDC
    Off,
}

#[derive(Args)]
pub struct Settings {
    /// Address of the provider. Another one removes all mappings, and resets the other options
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// Id under which the cluster is registered at the provider
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// File with the secret of that client, or - for standard input
    #[arg(long, value_name = "FILE")]
    client_secret_file: Option<PathBuf>,
    /// Address of the web UI, as it is registered at the provider
    #[arg(long, value_name = "URL")]
    redirect_url: Option<String>,
    /// Scopes beside openid [default: those of profile, email and groups that the provider offers]
    #[arg(long, value_name = "SCOPE,…")]
    scopes: Option<String>,
    /// Claim that lists a person's groups; a dot leads into a nested claim [default: groups]
    #[arg(long, value_name = "CLAIM")]
    groups_claim: Option<String>,
    /// CA of the provider's certificate, in PEM [default: the CAs that the members' machines trust]
    #[arg(long, value_name = "FILE")]
    ca_cert: Option<PathBuf>,
}

#[derive(Args)]
#[group(required = true, multiple = false)]
pub struct Who {
    /// A group, as the provider writes it
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// One person, by an address that the provider calls verified
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// One person, by the provider's id; a refused login shows it
    #[arg(long, value_name = "ID")]
    subject: Option<String>,
}

impl Who {
    fn claim(self) -> (v1::OidcClaim, String) {
        match (self.group, self.email) {
            (Some(group), _) => (v1::OidcClaim::Group, group),
            (None, Some(email)) => (v1::OidcClaim::Email, email),
            (None, None) => (v1::OidcClaim::Subject, self.subject.unwrap_or_default()),
        }
    }
}

pub async fn run(session: &Session, command: Oidc) -> Result<()> {
    let request_id = String::new();
    match command {
        Oidc::Set(settings) => set(session, settings).await,
        Oidc::Show => {
            let reply = read(session).await?;
            session.print("GetOidcReply", &reply, || shown(&reply));
            Ok(())
        }
        Oidc::Map { who, role } => {
            let ((claim, value), role) = (who.claim(), role.message());
            let (doing, done) = (format!("map {value}"), format!("{value} has the role {}", role_word(role)));
            let mapping = Some(v1::OidcMapping { claim: claim.into(), value, role: role.into() });
            session.change(v1::MapOidcRequest { request_id, mapping }, &doing, &done).await
        }
        Oidc::Unmap(who) => {
            let (claim, value) = who.claim();
            let (doing, done) = (format!("unmap {value}"), format!("the mapping of {value} is removed"));
            session.change(v1::UnmapOidcRequest { request_id, claim: claim.into(), value }, &doing, &done).await
        }
        Oidc::Off => session.change(v1::RemoveOidcRequest { request_id }, "turn OIDC off", "OIDC is off").await,
    }
}

async fn read(session: &Session) -> Result<v1::GetOidcReply> {
    session.client.ask(v1::GetOidcRequest::default()).await.context("read the OIDC settings")
}

async fn set(session: &Session, given: Settings) -> Result<()> {
    let before = read(session).await?;
    let issuer = given.issuer.as_deref().map(proto::convert::request::oidc_issuer);
    let same = before.provider.filter(|old| issuer.is_none_or(|issuer| issuer == old.issuer));
    let done = match same.is_some() && !before.mappings.is_empty() {
        true => "the OIDC settings are changed",
        false => "OIDC is on, without mappings; `quoratectl oidc map` gives people a role",
    };
    let update_mask = masks::given([
        ("issuer", given.issuer.is_some()),
        ("client_id", given.client_id.is_some()),
        ("client_secret", given.client_secret_file.is_some()),
        ("redirect_url", given.redirect_url.is_some()),
        ("scopes", given.scopes.is_some()),
        ("groups_claim", given.groups_claim.is_some()),
        ("ca", given.ca_cert.is_some()),
    ])?;
    // A leader of 0.6.0 ignores the mask, so the other fields are sent too.
    let old = same.unwrap_or_default();
    let text = |file: Option<PathBuf>| file.map(|file| crate::text::read(&file)).transpose();
    let provider = v1::OidcProvider {
        issuer: given.issuer.unwrap_or(old.issuer),
        client_id: given.client_id.unwrap_or(old.client_id),
        client_secret: text(given.client_secret_file)?.unwrap_or_default(),
        redirect_url: given.redirect_url.unwrap_or(old.redirect_url),
        scopes: given.scopes.map_or(old.scopes, |scopes| vec![scopes]),
        groups_claim: given.groups_claim.unwrap_or(old.groups_claim),
        ca: text(given.ca_cert)?.unwrap_or(old.ca),
    };
    let request = v1::SetOidcRequest { request_id: String::new(), provider: Some(provider), update_mask };
    // The member waits for the provider.
    let change = session.client.ask_slowly(request).await.context("set the OIDC provider")?;
    session.print_change(&change, done);
    Ok(())
}

fn shown(reply: &v1::GetOidcReply) -> String {
    let Some(provider) = &reply.provider else { return "OIDC is off; `quoratectl oidc set` turns it on".to_owned() };
    let scopes = provider.scopes.join(" ");
    let facts = [
        ("issuer", &*provider.issuer),
        ("client", &provider.client_id),
        ("secret", if reply.has_client_secret { "stored" } else { "none" }),
        ("redirect URL", &provider.redirect_url),
        ("scopes", if scopes.is_empty() { "profile, email and groups, if offered" } else { &scopes }),
        ("groups claim", &provider.groups_claim),
        ("CA", if provider.ca.is_empty() { "those of the members' machines" } else { "stored" }),
    ];
    let row = |mapping: &v1::OidcMapping| {
        vec![word(mapping.claim().as_str_name(), "OIDC_CLAIM_"), mapping.value.clone(), role_word(mapping.role())]
    };
    let mappings = match reply.mappings.is_empty() {
        true => "Nobody can log in yet; `quoratectl oidc map` gives people a role.".to_owned(),
        false => table(&["by", "value", "role"], reply.mappings.iter().map(row)),
    };
    format!("{}\n{mappings}", facts.map(|(name, value)| format!("{name:<14}{value}\n")).concat())
}
