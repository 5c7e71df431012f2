//! Programs that users run inside containers, consoles, and container logs. The leader asks the node, and the node
//! opens a separate stream for the data, which survives a change of leader.

use std::sync::Arc;

use cluster::query::volumes::{self, Owner};
use cluster::{Container, Epoch, Name, Node, Order, Placement, State};
use proto::convert::{exec, request};
use proto::v1::{self, exec_reply, exec_request};
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task, from_inside, to_inside};
use proto::{Problem, methods};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{Duration, Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::acting;
use crate::agent_sessions::{Awaited, DispatchError, ExecStream};
use crate::agents::tasks::{self, QUEUE, dispatch_failed, failed_there, off_topic, told};
use crate::member::ActiveMember;
use crate::rpc::audit;
use crate::rpc::error::{self, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, leader, onward_refused, without_leader};

/// Time to wait, after the end of the input, for the sign that the caller has broken off.
const BROKEN_OFF: Duration = Duration::from_millis(50);

/// Longest path that the kernel takes.
const PATH_MAX: usize = 4_095;

pub type Spoken = tasks::Replies<v1::ExecReply>;
pub type Logged = tasks::Replies<v1::LogsReply>;

/// The leader asks the node. Any other member passes the stream on.
pub async fn exec(gateway: &Gateway, call: Request<Streaming<v1::ExecRequest>>) -> Result<Response<Spoken>, Status> {
    let place = gateway.streams().enter().map_err(status)?;
    let active = gateway.active().map_err(status)?;
    let context = CallContext::of(&call);
    let view = active.handle.view();
    let asked = call.into_inner();
    if view.leads {
        let replies = serve(&active, asked, place, context.deadline).await;
        return replies.map(Response::new).map_err(|failure| status(told(&active, failure)));
    }
    let Some(leader) = leader(&view).filter(|_| !context.passed_on) else {
        return Err(status(without_leader(&view)));
    };
    let channel = gateway.connection(&leader.api_address).map_err(status)?;
    // If the caller breaks off, the replies are dropped too, which ends this call.
    let asked = asked.map_while(Result::ok);
    let replies = context.streaming(channel, methods::container::EXEC, asked).await;
    let replies = replies.map_err(onward_refused)?.into_inner();
    Ok(Response::new(Box::pin(replies.map(move |reply| {
        let _held = &place;
        reply
    }))))
}

/// The messages of a caller to a program or a console.
pub trait RequestStream: Stream<Item = Result<v1::ExecRequest, Status>> + Send + Unpin + 'static {}

impl<S: Stream<Item = Result<v1::ExecRequest, Status>> + Send + Unpin + 'static> RequestStream for S {}

/// Starts what the first message asks for, and returns its output. Works only on the leader.
pub async fn serve(
    active: &ActiveMember,
    mut asked: impl RequestStream,
    place: OwnedSemaphorePermit,
    until: Instant,
) -> Result<Spoken, Failure> {
    let begun = begin(active, &mut asked, until).await?;
    let (out, replies) = mpsc::channel(QUEUE);
    acting::spawn(begun.follow(asked, out, place));
    Ok(Box::pin(ReceiverStream::new(replies)))
}

/// A running program in a container, or its console.
struct Begun {
    node: Arc<Node>,
    exec_stream: ExecStream,
}

async fn begin(active: &ActiveMember, asked: &mut impl RequestStream, until: Instant) -> Result<Begun, Failure> {
    let first = timeout_at(until, asked.next()).await.map_err(|_| error::deadline())?.transpose();
    let first = first.map_err(|broken| Problem::from(&broken))?.and_then(|first| first.message);
    let state = active.handle.read().await?;
    let (node, what, container, text) = match first {
        Some(exec_request::Message::Start(start)) => {
            let command: Vec<Box<str>> = start.command.iter().map(|word| word.as_str().into()).collect();
            cluster::apply::program(&command, &start.environment, &start.working_dir)
                .map_err(|refusal| error::rejected(&refusal, Some(&state)))?;
            let container = request::container(&state, "start.container", &start.container).map_err(Problem::from)?;
            let (node, epoch) = running(&state, container)?;
            // Arguments may be secret.
            let text = format!(
                "exec of {:?} in {}",
                start.command[0].split(' ').next().unwrap_or_default(),
                container.spec.name
            );
            let order = exec::run_inside(start, container.id, epoch).map_err(Problem::from)?;
            (node, agent_task::What::RunInside(order), container, text)
        }
        Some(exec_request::Message::Copy(v1::CopyStart { container, path, is_inward, keeps_owners })) => {
            let container = request::container(&state, "copy.container", &container).map_err(Problem::from)?;
            if !path.starts_with('/') || path.contains('\0') || path.len() > PATH_MAX {
                return Err(Problem::invalid(
                    "copy.path",
                    format!("must be an absolute path of at most {PATH_MAX} bytes"),
                )
                .into());
            } else if container.desired == cluster::Desired::Stopped {
                container
                    .spec
                    .check_path_at_rest(&path)
                    .map_err(|reason| Problem::invalid("copy.path", reason.to_string()))?;
                if let Some(point) = container.spec.mount_point_within(&path).filter(|_| !is_inward) {
                    let name = &container.spec.name;
                    let text =
                        format!("{point} is not mounted while {name} is stopped, so the copy would lack its files");
                    return Err(Problem::invalid("copy.path", text)
                        .hint("start it, or copy the paths beside that")
                        .into());
                }
            }
            let (node, epoch) = running(&state, container)?;
            let text = format!("copy {} {}:{path}", if is_inward { "to" } else { "from" }, container.spec.name);
            let copy = Some(wire::CopyFiles {
                path,
                is_inward,
                keeps_owners,
                user: container.spec_in_force().user.to_string(),
            });
            let order = wire::RunInside { container: container.id.0, epoch: epoch.0, copy, ..Default::default() };
            (node, agent_task::What::RunInside(order), container, text)
        }
        Some(exec_request::Message::Attach(start)) => {
            let container = request::container(&state, "attach.container", &start.container).map_err(Problem::from)?;
            let (node, epoch) = running(&state, container)?;
            let order = exec::attach_console(start, container.id, epoch).map_err(Problem::from)?;
            (node, agent_task::What::AttachConsole(order), container, format!("console of {}", container.spec.name))
        }
        _ => return Err(Problem::invalid("start", "the first message must say what to run or attach to").into()),
    };
    tasks::meet(active, [&*node]).await?;
    audit::record(active, Some(container.id), &text).await?;
    let asked = active.sessions.exec_stream(node.id, what);
    let exec_stream = opened(&node, asked.map_err(|why| dispatch_failed(why, &node.name))?, until).await?;
    Ok(Begun { node, exec_stream })
}

/// Returns the node that runs a container, and the epoch.
fn running(state: &State, container: &Container) -> Result<(Arc<Node>, Epoch), Problem> {
    let assignment = match &container.placement {
        Placement::Assigned(assignment) if matches!(assignment.order, Order::Run | Order::Prepare { .. }) => assignment,
        Placement::Assigned(assignment) if state.open_rescue(container).is_some() => assignment,
        _ => {
            let name = &container.spec.name;
            let problem = Problem::new(Code::FailedPrecondition, "not-running", format!("{name} is not running"));
            return Err(problem.at("container").hint(format!("`quoratectl container why {name}` shows why")));
        }
    };
    let node = state.node(assignment.node).ok_or_else(error::no_state)?;
    Ok((Arc::clone(node), assignment.epoch))
}

/// Waits until the node has opened the stream and started the program.
async fn opened(
    node: &Node,
    (mut awaited, mut exec_stream): (Awaited, oneshot::Receiver<ExecStream>),
    until: Instant,
) -> Result<ExecStream, Problem> {
    let begun = async {
        let mut exec_stream = tokio::select! {
            Ok(exec_stream) = &mut exec_stream => exec_stream,
            report = awaited.next() => match (report, exec_stream.try_recv()) {
                // The session considers the task done once the separate stream is open.
                (None, Ok(exec_stream)) => exec_stream,
                (Some(Report::Failed(failed)), _) => return Err(failed_there(&node.name, failed)),
                (Some(_), _) => return Err(off_topic(&node.name)),
                (None, Err(_)) => return Err(not_begun(&node.name)),
            },
        };
        match exec_stream.heard.next().await.and_then(|said| said.ok()?.message) {
            Some(from_inside::Message::Begun(_)) => Ok(exec_stream),
            Some(from_inside::Message::Failed(failed)) => Err(failed_there(&node.name, failed)),
            Some(_) => Err(off_topic(&node.name)),
            None => Err(broke_off(node)),
        }
    };
    timeout_at(until, begun).await.unwrap_or_else(|_| Err(error::deadline()))
}

/// Error for a session that ended before the node opened the stream. Nothing was started.
fn not_begun(node: &Name) -> Problem {
    let text = format!("the session with {node} ended before anything was started");
    Problem::new(Code::Unavailable, "not-begun", text).hint("repeat the command; nothing was done")
}

fn broke_off(node: &Node) -> Problem {
    let text = format!("the connection to {} broke: the node, its agent or its network has failed", node.name);
    Problem::new(Code::Aborted, "talk-lost", text)
}

impl Begun {
    /// Passes data both ways until the program ends or the caller is gone. Dropping `exec_stream` hangs up on it.
    async fn follow(
        mut self,
        asked: impl RequestStream,
        out: mpsc::Sender<Result<v1::ExecReply, Status>>,
        _place: OwnedSemaphorePermit,
    ) {
        use exec_reply::Message as Says;
        let reply = |message| v1::ExecReply { message: Some(message) };
        let _ = out.send(Ok(reply(Says::Started(self.node.name.to_string())))).await;
        let broken = out.clone();
        let input = tokio::spawn(listen(asked, self.exec_stream.say.clone(), broken));
        loop {
            let said = tokio::select! {
                said = self.exec_stream.heard.next() => said.and_then(|said| said.ok()?.message),
                () = out.closed() => break,
            };
            let (said, is_last) = match said {
                Some(from_inside::Message::Output(bytes)) => (Ok(Says::Output(bytes.into())), false),
                Some(from_inside::Message::Errors(bytes)) => (Ok(Says::Errors(bytes.into())), false),
                Some(from_inside::Message::Ended(code)) => (Ok(Says::Ended(code)), true),
                Some(from_inside::Message::Failed(failed)) => (Err(failed_there(&self.node.name, failed)), true),
                Some(from_inside::Message::Hello(_) | from_inside::Message::Begun(_)) => {
                    (Err(off_topic(&self.node.name)), true)
                }
                None => (Err(broke_off(&self.node)), true),
            };
            if out.send(said.map(reply).map_err(status)).await.is_err() || is_last {
                break;
            }
        }
        input.abort();
    }
}

/// Passes the caller's input to the program. An invalid message ends both.
async fn listen(
    mut asked: impl RequestStream,
    say: mpsc::Sender<Result<wire::ToInside, Status>>,
    out: mpsc::Sender<Result<v1::ExecReply, Status>>,
) {
    use to_inside::Message as Told;
    // If the caller breaks off, `out` is closed as well, which `follow` notices.
    while let Ok(message) = asked.next().await.transpose() {
        let told = match message.map(|message| message.message) {
            None => Ok(Told::InputEnded(wire::Nothing {})),
            Some(Some(exec_request::Message::Input(bytes))) => Ok(Told::Input(bytes.into())),
            Some(Some(exec_request::Message::Resized(size))) => {
                exec::window_size("resized", size).map(Told::Resized).map_err(Problem::from)
            }
            Some(_) => Err(Problem::invalid("message", "must be input or a window size")),
        };
        match told {
            Ok(told) => {
                let is_last = matches!(told, Told::InputEnded(_));
                // Breaking off also ends the input, but a program must not take half of an input for all of it.
                if is_last && timeout(BROKEN_OFF, out.closed()).await.is_ok() {
                    return;
                }
                if say.send(Ok(wire::ToInside { message: Some(told) })).await.is_err() || is_last {
                    return;
                }
            }
            Err(problem) => return drop(out.send(Err(status(problem))).await),
        }
    }
}

pub async fn logs(gateway: &Gateway, call: Request<v1::LogsRequest>) -> Result<Response<Logged>, Status> {
    let context = CallContext::of(&call);
    let until = context.deadline;
    let here = async |active: Arc<ActiveMember>, asked, place| read_log(&active, asked, place, until).await;
    tasks::lasting(gateway, context, methods::container::LOGS, call.into_inner(), here).await
}

async fn read_log(
    active: &ActiveMember,
    asked: v1::LogsRequest,
    place: OwnedSemaphorePermit,
    until: Instant,
) -> Result<Logged, Failure> {
    let state = active.handle.read().await?;
    let container = request::container(&state, "container", &asked.container).map_err(Problem::from)?;
    let storage = state.storage(&container.spec.storage).ok_or_else(error::no_state)?;
    let runs = running(&state, container).ok();
    let loan = volumes::loan(&state, Owner::Container(container));
    let order = wire::ReadLog {
        container: container.id.0,
        storage_path: storage.kind.folder().to_owned(),
        loan: loan.as_ref().map(Into::into),
        storage: Some((&**storage).into()),
        tail: asked.tail,
        since_ms: asked.since_ms,
        follow_epoch: runs.as_ref().filter(|_| asked.follow).map_or(0, |(_, epoch)| epoch.0),
    };
    // Ask the node that runs the container, else a node that can read its files.
    let reader = loan.map(|_| volumes::reader(&state, Owner::Container(container)).and_then(|it| state.node(it)));
    let unread = || Problem::new(Code::FailedPrecondition, "no-node", "no node is up that can read its files");
    let reader = reader.map(|node| node.cloned().ok_or_else(unread)).transpose()?;
    let only = runs.map(|(node, _)| node).or(reader).or_else(|| {
        let home = container.home.filter(|_| storage.kind.is_local())?;
        state.node(home).cloned()
    });
    audit::record_hourly(active, &state, container.id, &format!("log of {}", container.spec.name)).await?;
    let (node, asked) = ask_any(active, &state, only, &agent_task::What::ReadLog(order)).await?;
    let mut exec_stream = opened(&node, asked, until).await?;
    let (out, replies) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        let _place = place;
        loop {
            let said = tokio::select! {
                said = exec_stream.heard.next() => said.and_then(|said| said.ok()?.message),
                () = out.closed() => return,
            };
            let reply = match said {
                Some(from_inside::Message::Output(bytes)) => Ok(v1::LogsReply { output: bytes.into() }),
                Some(from_inside::Message::Ended(_)) => return,
                Some(from_inside::Message::Failed(failed)) => Err(failed_there(&node.name, failed)),
                Some(_) => Err(off_topic(&node.name)),
                None => Err(broke_off(&node)),
            };
            let is_last = reply.is_err();
            if out.send(reply.map_err(status)).await.is_err() || is_last {
                return;
            }
        }
    });
    Ok(Box::pin(ReceiverStream::new(replies)))
}

type PendingExec = (Awaited, oneshot::Receiver<ExecStream>);

/// Asks `only`, or the first connected node.
async fn ask_any(
    active: &ActiveMember,
    state: &State,
    only: Option<Arc<Node>>,
    what: &agent_task::What,
) -> Result<(Arc<Node>, PendingExec), Problem> {
    let candidates = match &only {
        Some(node) => vec![node],
        None => state.nodes().collect(),
    };
    tasks::meet(active, candidates.iter().map(|node| &***node)).await?;
    let mut last = None;
    for node in candidates {
        match active.sessions.exec_stream(node.id, what.clone()) {
            Ok(asked) => return Ok((Arc::clone(node), asked)),
            Err(DispatchError::NoSession) if only.is_none() => {}
            Err(why) => last = Some(dispatch_failed(why, &node.name)),
        }
    }
    Err(last.unwrap_or_else(|| Problem::new(Code::FailedPrecondition, "no-node", "no node is connected to the leader")))
}
