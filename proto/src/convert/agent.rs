//! Messages between nodes and members.

use std::sync::Arc;

use cluster::agent::{
    Answer, DesiredItem, DesiredSet, Heartbeat, HeartbeatReply, Interface, MembershipIdentity, Refusal, SpecDigest,
    ToAgent, ToLeader, Wanted, WantedSpec, Watch, WatchedTemplate,
};
use cluster::{BootId, ContainerId, Generation, Incarnation, MemberId, Moment, NodeId, Revision, Template};

use prost::bytes::Bytes;

use super::fields::{field_types, same_fields, unindexed};
use super::node::ascending;
use super::oneof::same_oneof;
use super::{ConvertError, Result, choice, each, maybe, name, part, required, same_variants, text, wide, wide_bytes};
use crate::wire::{self, from_agent, heartbeat_reply, to_agent};

same_variants! {
    Refusal = wire::HeartbeatRefusal { NotCurrent, UnknownTerms, Fencing, OtherGeneration, NotVoter }
    Wanted = wire::Wanted { Run, Stop, Prepare, Job }
}

/// Returns the id of a generation as it is sent; empty if no recovery drew one.
pub fn generation_id(generation: Generation) -> Bytes {
    if generation.id == 0 { Bytes::new() } else { wide_bytes(generation.id) }
}

pub fn generation(number: u64, id: &Bytes) -> Result<Generation> {
    let id = if id.is_empty() { 0 } else { wide("generation_id", id)? };
    Ok(Generation { number, id })
}

impl From<&Heartbeat> for wire::Heartbeat {
    fn from(heartbeat: &Heartbeat) -> wire::Heartbeat {
        let Heartbeat { generation, node, incarnation, boot, terms, sequence, sent_at } = heartbeat;
        wire::Heartbeat {
            generation: generation.number,
            generation_id: generation_id(*generation),
            node: node.0,
            incarnation: incarnation.0,
            boot: wide_bytes(boot.0),
            terms: Some(terms.into()),
            seq: *sequence,
            sent_at_ns: sent_at.0,
        }
    }
}

impl TryFrom<wire::Heartbeat> for Heartbeat {
    type Error = ConvertError;

    fn try_from(heartbeat: wire::Heartbeat) -> Result<Heartbeat> {
        Ok(Heartbeat {
            generation: generation(heartbeat.generation, &heartbeat.generation_id)?,
            node: NodeId(heartbeat.node),
            incarnation: Incarnation(heartbeat.incarnation),
            boot: BootId(wide("boot", &heartbeat.boot)?),
            terms: part("terms", heartbeat.terms)?,
            sequence: heartbeat.seq,
            sent_at: Moment(heartbeat.sent_at_ns),
        })
    }
}

impl From<&MembershipIdentity> for wire::MembershipIdentity {
    fn from(identity: &MembershipIdentity) -> wire::MembershipIdentity {
        let MembershipIdentity { term, index, voters, outgoing, addresses, readdressed } = identity;
        let address = |(member, address): &(MemberId, Arc<str>)| wire::MemberAddress {
            member: member.0,
            peer_address: text(address),
        };
        wire::MembershipIdentity {
            term: *term,
            index: *index,
            voters: voters.iter().map(|id| id.0).collect(),
            outgoing: outgoing.iter().map(|id| id.0).collect(),
            addresses: addresses.iter().map(address).collect(),
            readdressed: readdressed.0,
        }
    }
}

impl TryFrom<wire::MembershipIdentity> for MembershipIdentity {
    type Error = ConvertError;

    fn try_from(identity: wire::MembershipIdentity) -> Result<MembershipIdentity> {
        let voters = ascending("voters", identity.voters)?;
        if voters.is_empty() {
            return Err(ConvertError::missing("voters"));
        }
        let addresses = identity.addresses.into_iter().map(|at| (MemberId(at.member), at.peer_address.into()));
        Ok(MembershipIdentity {
            term: identity.term,
            index: identity.index,
            voters,
            outgoing: ascending("outgoing", identity.outgoing)?,
            addresses: addresses.collect(),
            readdressed: Revision(identity.readdressed),
        })
    }
}

impl From<&HeartbeatReply> for wire::HeartbeatReply {
    fn from(reply: &HeartbeatReply) -> wire::HeartbeatReply {
        let HeartbeatReply { member, echo, answer } = reply;
        let answer = match answer {
            Answer::Acknowledged(identity) => heartbeat_reply::Answer::Acknowledged((&**identity).into()),
            Answer::Refused(refusal) => heartbeat_reply::Answer::Refused(wire::HeartbeatRefusal::from(*refusal).into()),
        };
        wire::HeartbeatReply { member: member.0, echo: Some(echo.into()), answer: Some(answer) }
    }
}

impl TryFrom<wire::HeartbeatReply> for HeartbeatReply {
    type Error = ConvertError;

    fn try_from(reply: wire::HeartbeatReply) -> Result<HeartbeatReply> {
        let answer = match required("answer", reply.answer)? {
            heartbeat_reply::Answer::Acknowledged(identity) => {
                Answer::Acknowledged(Arc::new(part("acknowledged", Some(identity))?))
            }
            heartbeat_reply::Answer::Refused(refusal) => {
                Answer::Refused(choice::<wire::HeartbeatRefusal, _>("refused", refusal)?)
            }
        };
        Ok(HeartbeatReply { member: MemberId(reply.member), echo: part("echo", reply.echo)?, answer })
    }
}

same_oneof! {
    ToLeader = from_agent::Message in wire::FromAgent.message {
        Register(registration) as "register",
        Report { incarnation, reports } in wire::StatusReport as "report",
        Ended { incarnation, proof } in wire::Ended as "ended",
        TermsInForce { incarnation, terms } in wire::TermsInForce as "terms_in_force",
        ClassChanged { incarnation, class, reason } in wire::ClassChanged as "class_changed",
        Holding { incarnation, revision, missing } in wire::Holding,
        Mirrors { incarnation, findings } in wire::NodeMirrors,
        Lun { incarnation, report } in wire::NodeLun as "lun",
        Finds { incarnation, report } in wire::NodeFinds as "finds",
    }
    write {
        ToLeader::Serves { incarnation, findings } => Self::Serves(super::service::serves(*incarnation, findings)),
        ToLeader::Disks { incarnation, findings } => Self::Disks(super::disk::report(*incarnation, findings)),
    }
    read {
        from_agent::Message::Serves(sent) => ToLeader::Serves {
            incarnation: Incarnation(sent.incarnation),
            findings: super::service::findings(sent)?,
        },
        from_agent::Message::Disks(sent) => {
            ToLeader::Disks { incarnation: Incarnation(sent.incarnation), findings: super::disk::findings(sent)? }
        }
        from_agent::Message::Hello(_) => {
            return Err(ConvertError::invalid("hello", "comes first on a stream, and only once"));
        }
        from_agent::Message::WallUnixMs(_) => {
            return Err(ConvertError::invalid("wall_unix_ms", "is not for the replica"));
        }
        from_agent::Message::ShuttingDown(_) => {
            return Err(ConvertError::invalid("shutting_down", "is for the connection, not for the leader's core"));
        }
        from_agent::Message::Task(_) => {
            return Err(ConvertError::invalid("task", "is for the caller of the task, not for the leader's core"));
        }
    }
}

impl From<&ToAgent> for wire::ToAgent {
    fn from(said: &ToAgent) -> wire::ToAgent {
        let message = match said {
            ToAgent::Registered { generation, incarnation, revision, terms } => {
                to_agent::Message::Registered(wire::Registered {
                    generation: generation.number,
                    generation_id: generation_id(*generation),
                    incarnation: incarnation.0,
                    revision: revision.0,
                    terms: Some(terms.into()),
                })
            }
            ToAgent::NotRegistered { current, reason } => {
                to_agent::Message::NotRegistered(wire::NotRegistered { current: current.0, reason: text(reason) })
            }
            ToAgent::Desired(set) => to_agent::Message::Desired((&**set).into()),
            ToAgent::Void { incarnation } => to_agent::Message::VoidIncarnation(incarnation.0),
        };
        wire::ToAgent { message: Some(message) }
    }
}

impl TryFrom<wire::ToAgent> for ToAgent {
    type Error = ConvertError;

    /// Errs on messages that the connection handles itself (welcome, refusal, another leader, request to leave).
    fn try_from(said: wire::ToAgent) -> Result<ToAgent> {
        Ok(match required("message", said.message)? {
            to_agent::Message::Registered(registered) => ToAgent::Registered {
                generation: generation(registered.generation, &registered.generation_id)?,
                incarnation: Incarnation(registered.incarnation),
                revision: Revision(registered.revision),
                terms: part("registered.terms", registered.terms)?,
            },
            to_agent::Message::NotRegistered(not) => {
                ToAgent::NotRegistered { current: Incarnation(not.current), reason: not.reason.into() }
            }
            to_agent::Message::Desired(set) => ToAgent::Desired(Arc::new(part("desired", Some(set))?)),
            to_agent::Message::VoidIncarnation(incarnation) => ToAgent::Void { incarnation: Incarnation(incarnation) },
            to_agent::Message::Welcome(_)
            | to_agent::Message::NotLeader(_)
            | to_agent::Message::Refused(_)
            | to_agent::Message::PleaseLeave(_)
            | to_agent::Message::Task(_)
            | to_agent::Message::CancelTask(_)
            | to_agent::Message::Authorities(_) => {
                return Err(ConvertError::invalid("message", "is for the connection, not for the agent"));
            }
        })
    }
}

same_fields! {
    DesiredItem = wire::DesiredItem { container, epoch, on_quorum_loss, wanted, spec }
    Watch = wire::Watch { storages, templates with unindexed, networks, nodes, devices, takeovers_fence, volumes, luns, kill_paused_after: kill_paused_after_ns, reports_ready, recheck, folders }
}

field_types! {
    WatchedTemplate as wire::WatchedTemplate: |template| watched_template(template), |sent| template_to_watch(sent);
}

/// A spec with its digest; a plain pair in the model.
struct Digested(SpecDigest, Arc<WantedSpec>);

impl TryFrom<wire::WantedSpec> for Digested {
    type Error = ConvertError;

    fn try_from(wanted: wire::WantedSpec) -> Result<Digested> {
        let digest = wanted.digest.clone();
        let spec = Arc::new(wanted.try_into()?);
        Ok(Digested(SpecDigest(wide("digest", &digest)?), spec))
    }
}

/// Leaves the digest empty.
impl From<&WantedSpec> for wire::WantedSpec {
    fn from(wanted: &WantedSpec) -> wire::WantedSpec {
        let WantedSpec {
            container,
            spec,
            template,
            storage,
            applications,
            health,
            interfaces,
            job,
            live,
            disks,
            folders,
            volume_access,
        } = wanted;
        wire::WantedSpec {
            volume_access: super::fields::Field::write(volume_access),
            disks: disks.iter().map(|disk| (&**disk).into()).collect(),
            folders: folders.iter().map(Into::into).collect(),
            digest: Default::default(),
            recheck: health.as_ref().map_or(0, |health| health.recheck.0),
            container: container.0,
            spec: Some((&**spec).into()),
            template: Some((&**template).into()),
            storage: Some((&**storage).into()),
            applications: applications.iter().map(|template| (&**template).into()).collect(),
            health: health.as_deref().map(Into::into),
            interfaces: interfaces.iter().map(Into::into).collect(),
            job: job.as_deref().map(Into::into),
            live: live.as_deref().map(Into::into),
        }
    }
}

impl TryFrom<wire::WantedSpec> for WantedSpec {
    type Error = ConvertError;

    fn try_from(wanted: wire::WantedSpec) -> Result<WantedSpec> {
        let applications: Vec<Template> = each("applications", wanted.applications)?;
        Ok(WantedSpec {
            volume_access: super::fields::under("volume_access", super::fields::Field::read(wanted.volume_access))?,
            disks: super::disk::wanted(wanted.disks)?,
            folders: each::<_, cluster::Folder, Vec<_>>("folders", wanted.folders)?.into(),
            container: ContainerId(wanted.container),
            spec: Arc::new(part("spec", wanted.spec)?),
            template: Arc::new(part("template", wanted.template)?),
            storage: Arc::new(part("storage", wanted.storage)?),
            applications: applications.into_iter().map(Arc::new).collect(),
            health: maybe("health", wanted.health)?
                .map(|health| Arc::new(cluster::Probing { recheck: cluster::Revision(wanted.recheck), ..health })),
            interfaces: each::<_, Interface, _>("interfaces", wanted.interfaces)?,
            job: maybe("job", wanted.job)?.map(Arc::new),
            live: maybe("live", wanted.live)?.map(Arc::new),
        })
    }
}

/// Every set lists all templates, so everything that follows from the digest is left out.
fn watched_template(template: &WatchedTemplate) -> wire::WatchedTemplate {
    let WatchedTemplate { name: called, digest, path, registered } = template;
    let follows = digest.strip_prefix("sha256:").is_some_and(|hex| *Template::imported_path(hex) == **path);
    wire::WatchedTemplate {
        name: called.to_string(),
        digest: text(digest),
        path: if follows { String::new() } else { text(path) },
        registered: registered.0,
    }
}

fn template_to_watch(said: wire::WatchedTemplate) -> Result<WatchedTemplate> {
    let path = match (said.path.as_str(), said.digest.strip_prefix("sha256:")) {
        ("", Some(hex)) => Template::imported_path(hex).into(),
        (path, _) => path.into(),
    };
    let (called, registered) = (name("name", &said.name)?, Revision(said.registered));
    Ok(WatchedTemplate { name: called, digest: said.digest.into(), path, registered })
}

impl From<&DesiredSet> for wire::DesiredSet {
    fn from(set: &DesiredSet) -> wire::DesiredSet {
        let DesiredSet { generation, incarnation, revision, terms, items, specs, watch, services } = set;
        let spec = |(digest, wanted): &(SpecDigest, Arc<WantedSpec>)| wire::WantedSpec {
            digest: wide_bytes(digest.0),
            ..(&**wanted).into()
        };
        wire::DesiredSet {
            generation: generation.number,
            generation_id: generation_id(*generation),
            incarnation: incarnation.0,
            revision: revision.0,
            terms: Some(terms.into()),
            items: items.iter().map(Into::into).collect(),
            specs: specs.iter().map(spec).collect(),
            services: services.iter().map(Into::into).collect(),
            watch: (**watch != Watch::default()).then(|| (&**watch).into()),
        }
    }
}

impl TryFrom<wire::DesiredSet> for DesiredSet {
    type Error = ConvertError;

    fn try_from(set: wire::DesiredSet) -> Result<DesiredSet> {
        let items: Vec<DesiredItem> = each("items", set.items)?;
        if !items.is_sorted_by(|one, next| one.container < next.container) {
            return Err(ConvertError::invalid("items", "must be in ascending order of containers, none twice"));
        }
        let specs: Vec<Digested> = each("specs", set.specs)?;
        Ok(DesiredSet {
            generation: generation(set.generation, &set.generation_id)?,
            incarnation: Incarnation(set.incarnation),
            revision: Revision(set.revision),
            terms: part("terms", set.terms)?,
            items,
            specs: specs.into_iter().map(|Digested(digest, wanted)| (digest, wanted)).collect(),
            services: each("services", set.services)?,
            watch: Arc::new(maybe("watch", set.watch)?.unwrap_or_default()),
        })
    }
}
