//! Sessions of browsers. A session is a token of the account that lasts 12 hours, so every member knows it, and its
//! secret is in a cookie that scripts cannot read. Its label names the token that opened it, and it ends with that one.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Account, AccountToken, Command, Name, State, WallTime, token_id};
use prost::Message as _;
use proto::convert::request::{said_as, secret_hash};
use proto::{Problem, methods, v1};
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

use crate::member::ActiveMember;
use crate::rpc::cookies::{COOKIE, LABEL, is_session};
use crate::rpc::error::{self, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Repeat};
use crate::secret::Secret;
use crate::{acting, clock};

/// Lifetime of a session: one shift.
const LASTS: Duration = Duration::from_secs(12 * 3_600);
/// Maximum number of sessions of one account. A further one replaces the oldest, so that room for other tokens remains.
const SESSIONS_MAX: usize = 20;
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
    // The next call of the browser comes to this member, which must know the session by then.
    let mut views = gateway.active().map_err(status)?.handle.views();
    let applied = views.wait_for(|view| view.state.as_ref().is_some_and(|it| it.revision().0 >= opened.revision));
    drop(tokio::time::timeout(APPLIED, applied).await);
    Ok(with_cookie(opened, &secret.hex(), LASTS))
}

async fn open(active: Arc<ActiveMember>, asked: v1::LogInRequest) -> Result<v1::Change, Failure> {
    let state = active.handle.read().await?;
    let (account, shown) = own_token(&state, &asked.token_id).ok_or_else(without_token)?;
    let now = clock::cluster_time(&state);
    let end = WallTime(now.0.saturating_add(LASTS.as_millis() as u64));
    let token = AccountToken {
        secret: secret_hash(&asked.secret_hash).map_err(Problem::from)?,
        label: if is_session(shown) { Arc::clone(&shown.label) } else { format!("{LABEL}{}", asked.token_id).into() },
        created: now,
        expires: Some(shown.expires.map_or(end, |earlier| earlier.min(end))),
    };
    let sessions: Vec<&AccountToken> = account.tokens.iter().filter(|token| is_session(token)).collect();
    let replaces = sessions.first().filter(|_| sessions.len() >= SESSIONS_MAX).map(|oldest| oldest.secret);
    propose(&active, Command::AddToken { account: account.name.clone(), token, replaces }).await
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
        None => Ok(v1::Change { revision: state.revision().0, changed: None }),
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
    Ok(v1::Change { revision: applied.revision.0, changed: None })
}

fn with_cookie(change: v1::Change, value: &str, lasts: Duration) -> Response<v1::Change> {
    let cookie = format!("{COOKIE}{value}; Max-Age={}; Path=/; Secure; HttpOnly; SameSite=Strict", lasts.as_secs());
    let mut response = Response::new(change);
    response.metadata_mut().insert("set-cookie", MetadataValue::try_from(cookie).expect("it is plain text"));
    response
}

fn without_token() -> Problem {
    Problem::new(Code::FailedPrecondition, "no-own-token", "this call came without a token of an account")
        .hint("send `Authorization: Bearer qt1_…` over https; a cluster without encryption needs no login")
}
