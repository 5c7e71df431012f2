//! Sessions of browsers. A session is a token of the account that lasts 12 hours, so every member knows it, and its
//! secret is in a cookie that scripts cannot read. A login by OIDC opens one, or a token. In that case its label names
//! the token, and it ends with that one.

use std::sync::Arc;
use std::time::Duration;

use cluster::{
    Account, AccountToken, Command, Name, Oidc, OidcCommand, Person, SESSION_LASTS, SESSIONS_MAX, State, WallTime,
    token_id,
};
use prost::Message as _;
use proto::convert::request::{said_as, secret_hash};
use proto::{Problem, methods, v1};
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};
use tracing::warn;

use super::access::{account_token, authority};
use super::oidc::flow;
use crate::member::ActiveMember;
use crate::rpc::cookies::{COOKIE, LABEL, is_session};
use crate::rpc::error::{self, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Repeat};
use crate::secret::Secret;
use crate::{acting, clock};

/// Time for this member to apply a session that the leader has acknowledged.
const APPLIED: Duration = Duration::from_secs(2);

pub async fn log_in(gateway: &Gateway, call: Request<v1::LogInRequest>) -> Result<Response<v1::Change>, Status> {
    const PATH: &str = methods::dashboard::LOG_IN;
    let context = CallContext::of(&call);
    let shown = acting::actor().and_then(|actor| actor.token);
    // The member that was called has drawn the secret of the session. Older members do not name the token's hash.
    if context.passed_on {
        let mut asked = call.into_inner();
        asked.token_id = shown.map_or(asked.token_id, token_id);
        return gateway.on_leader(context, PATH, Repeat::Harmful, asked, open).await;
    }
    let shown = shown.ok_or_else(|| status(without_token()))?;
    let secret = Secret::draw();
    let asked = v1::LogInRequest { secret_hash: format!("{:032x}", secret.hash().0), token_id: token_id(shown) };
    context.add(&asked.encode_to_vec());
    let opened = gateway.on_leader(context, PATH, Repeat::Harmful, asked, open).await?.into_inner();
    with_session(gateway, opened, &secret).await
}

async fn with_session(gateway: &Gateway, opened: v1::Change, secret: &Secret) -> Result<Response<v1::Change>, Status> {
    // The next call of the browser comes to this member, which must know the session by then.
    let mut views = gateway.active().map_err(status)?.handle.views();
    let applied = views.wait_for(|view| view.state.as_ref().is_some_and(|it| it.revision().0 >= opened.revision));
    drop(tokio::time::timeout(APPLIED, applied).await);
    Ok(with_cookie(opened, &secret.hex(), Duration::from_millis(SESSION_LASTS.as_millis())))
}

async fn open(active: Arc<ActiveMember>, asked: v1::LogInRequest) -> Result<v1::Change, Failure> {
    let state = active.handle.read().await?;
    let (account, shown) = own_token(&state, &asked.token_id).ok_or_else(without_token)?;
    let now = clock::cluster_time(&state);
    let end = WallTime(now.0.saturating_add(SESSION_LASTS.as_millis()));
    let token = AccountToken {
        secret: secret_hash(&asked.secret_hash).map_err(Problem::from)?,
        label: format!("{LABEL}{}", shown.label.strip_prefix(LABEL).unwrap_or(&asked.token_id)).into(),
        created: now,
        expires: Some(shown.expires.map_or(end, |earlier| earlier.min(end))),
        ends_with: account.person.as_ref().map(|_| shown.ends_with.unwrap_or(shown.secret)),
    };
    // A session of OIDC stays, because tokens end with it.
    let may_go = |token: &&AccountToken| is_session(token) && token.ends_with.is_some() == account.person.is_some();
    let sessions: Vec<&AccountToken> = account.tokens.iter().filter(may_go).collect();
    let replaces = sessions.first().filter(|_| sessions.len() >= SESSIONS_MAX).map(|oldest| oldest.secret);
    propose(&active, Command::AddToken { account: account.name.clone(), token, replaces }).await
}

pub fn options(gateway: &Gateway) -> Result<v1::LoginOptionsReply, Problem> {
    let view = gateway.active()?.handle.view();
    let options = |oidc: &Arc<Oidc>| v1::LoginOptionsReply {
        issuer: oidc.provider.issuer.to_string(),
        redirect_url: oidc.provider.redirect_url.to_string(),
    };
    Ok(view.state.as_ref().and_then(|state| state.oidc()).map(options).unwrap_or_default())
}

pub async fn begin_oidc(gateway: &Gateway) -> Result<v1::BeginOidcLoginReply, Problem> {
    let view = gateway.active()?.handle.view();
    flow::begin(&oidc_of(view.state.as_ref().ok_or_else(error::no_state)?)?.provider).await
}

/// The leader exchanges the code itself, so that no caller can claim to be a person.
pub async fn finish_oidc(
    gateway: &Gateway,
    call: Request<v1::FinishOidcLoginRequest>,
) -> Result<Response<v1::Change>, Status> {
    const PATH: &str = methods::dashboard::FINISH_OIDC_LOGIN;
    let context = CallContext::of(&call);
    let mut asked = call.into_inner();
    if context.passed_on {
        return gateway.on_leader(context, PATH, Repeat::Harmful, asked, open_for_person).await;
    }
    let secret = Secret::draw();
    asked.secret_hash = format!("{:032x}", secret.hash().0);
    let only_hash = v1::FinishOidcLoginRequest { secret_hash: asked.secret_hash.clone(), ..Default::default() };
    context.add(&only_hash.encode_to_vec());
    let opened = gateway.on_leader(context, PATH, Repeat::Harmful, asked, open_for_person).await?.into_inner();
    with_session(gateway, opened, &secret).await
}

async fn open_for_person(active: Arc<ActiveMember>, asked: v1::FinishOidcLoginRequest) -> Result<v1::Change, Failure> {
    let session = secret_hash(&asked.secret_hash).map_err(Problem::from)?;
    let state = active.handle.read().await?;
    let oidc = oidc_of(&state)?;
    let person = flow::finish(oidc, &asked, clock::cluster_time(&state)).await?;
    if oidc.role_of(&person).is_none() {
        warn!(person = &*person.name, subject = &*person.subject, "refused a login without a mapping");
        // Earlier logins end too. If that fails, they still end within their 12 hours.
        if let Some(account) = state.account_of(&person.subject) {
            let _ = propose(&active, Command::RemoveAccount { name: account.name.clone() }).await;
        }
        return Err(without_mapping(&person, oidc).into());
    }
    let command = OidcCommand::LogIn { issuer: Arc::clone(&oidc.provider.issuer), person: Box::new(person), session };
    // The code is used up, so the call must not go on to the next leader.
    propose(&active, Command::Oidc(command)).await.map_err(|failure| match failure {
        Failure::Moved | Failure::Unknown => {
            let text = "the cluster's leader has changed during the login";
            Failure::Final(Problem::new(Code::Aborted, "login-interrupted", text).hint("log in again"))
        }
        refusal => refusal,
    })
}

pub async fn create_token(
    gateway: &Gateway,
    call: Request<v1::CreateSessionTokenRequest>,
) -> Result<Response<v1::CreateTokenReply>, Status> {
    let (context, path) = (CallContext::of(&call), methods::dashboard::CREATE_SESSION_TOKEN);
    gateway.on_leader(context, path, Repeat::Harmful, call.into_inner(), |active, _| add_token(active)).await
}

async fn add_token(active: Arc<ActiveMember>) -> Result<v1::CreateTokenReply, Failure> {
    let state = active.handle.read().await?;
    let shown = acting::actor().and_then(|actor| own_token(&state, &token_id(actor.token?)));
    let (account, shown) = shown.filter(|(account, _)| account.person.is_some()).ok_or_else(|| {
        Problem::new(Code::FailedPrecondition, "no-own-token", "this call does not belong to a login by OIDC")
            .hint("`quoratectl account token NAME` creates a token for a local account")
    })?;
    let (key, secret) = (authority(&state)?, Secret::draw());
    let token = AccountToken {
        secret: secret.hash(),
        label: "from the web page".into(),
        created: clock::cluster_time(&state),
        expires: shown.expires,
        ends_with: Some(shown.ends_with.unwrap_or(shown.secret)),
    };
    let added = propose(&active, Command::AddToken { account: account.name.clone(), token, replaces: None }).await?;
    Ok(v1::CreateTokenReply { token: account_token(&state, key, &secret), revision: added.revision })
}

pub async fn log_out(gateway: &Gateway, call: Request<v1::LogOutRequest>) -> Result<Response<v1::Change>, Status> {
    let context = CallContext::of(&call);
    let mut asked = call.into_inner();
    if let Some(shown) = acting::actor().and_then(|actor| actor.token) {
        asked.token_id = token_id(shown);
        context.add(&asked.encode_to_vec());
    }
    let closed = gateway.on_leader(context, methods::dashboard::LOG_OUT, Repeat::Harmless, asked, close).await?;
    Ok(with_cookie(closed.into_inner(), "", Duration::ZERO))
}

async fn close(active: Arc<ActiveMember>, asked: v1::LogOutRequest) -> Result<v1::Change, Failure> {
    let state = active.handle.read().await?;
    match own_token(&state, &asked.token_id).filter(|(_, token)| is_session(token)) {
        Some((account, token)) => {
            propose(&active, Command::RemoveToken { account: account.name.clone(), secret: token.secret }).await
        }
        None => Ok(v1::Change { revision: state.revision().0, ..Default::default() }),
    }
}

/// Returns the account of the caller, and its token with this id.
fn own_token<'s>(state: &'s State, id: &str) -> Option<(&'s Arc<Account>, &'s AccountToken)> {
    let account = state.account(&Name::new(&acting::actor()?.name).ok()?)?;
    Some((account, account.tokens.iter().find(|token| token_id(token.secret) == id)?))
}

async fn propose(active: &ActiveMember, command: Command) -> Result<v1::Change, Failure> {
    let applied = active.handle.propose(None, command).await?;
    applied.outcome.map_err(|refusal| error::refused(&refusal, said_as, &active.handle.view()))?;
    Ok(v1::Change { revision: applied.revision.0, ..Default::default() })
}

fn with_cookie(change: v1::Change, value: &str, lasts: Duration) -> Response<v1::Change> {
    let cookie = format!("{COOKIE}{value}; Max-Age={}; Path=/; Secure; HttpOnly; SameSite=Strict", lasts.as_secs());
    let mut response = Response::new(change);
    response.metadata_mut().insert("set-cookie", MetadataValue::try_from(cookie).expect("it is plain text"));
    response
}

fn oidc_of(state: &State) -> Result<&Arc<Oidc>, Problem> {
    let off = || Problem::new(Code::FailedPrecondition, "oidc-off", "OIDC is off").hint("log in with a token");
    state.oidc().ok_or_else(off)
}

fn without_mapping(person: &Person, oidc: &Oidc) -> Problem {
    let (Person { name, subject, email, .. }, claim) = (person, &oidc.provider.groups_claim);
    let address = if email.is_empty() { "the provider has verified no e-mail address" } else { "nor has the address" };
    let text =
        format!("{name} has no role in this cluster: no group in the claim `{claim}` has a mapping, and {address}");
    Problem::new(Code::PermissionDenied, "no-mapping", text)
        .hint(format!("ask an admin to map one of your groups, or the subject {subject}, with `quoratectl oidc map`"))
}

fn without_token() -> Problem {
    Problem::new(Code::FailedPrecondition, "no-own-token", "this call came without a token of an account")
        .hint("send `Authorization: Bearer qt1_…` over https; a cluster without encryption needs no login")
}
