//! Encodes and decodes snapshots: the whole state as records, each preceded by its length, in the order of the state's
//! keys. Files, compression and transfer are handled elsewhere.
//!
//! A reader accepts only a complete snapshot, from header to end, whose state hash is the one in its end record. The
//! hash is not compared for feature levels from before states hashed as they do now.

use std::sync::Arc;

use cluster::level::Level;
use cluster::state::sessions::{Remembered, Session, Sessions};
use cluster::{
    Authorities, Brake, ClusterId, ContainerId, Decision, Incarnation, KeptReport, NodeId, PersistentState, Revision,
    SessionId, State, StateHash, Status, WallTime,
};
use planted::planted;
use prost::Message;
use prost::bytes::{Buf, Bytes, BytesMut};

use crate::convert::{ConvertError, generation, generation_id, name, outcome, part, wide, wide_bytes};
use crate::level;
use crate::log::DecodeError;
use crate::wire::{self, brake, snapshot_record::Record};

/// Minimum size of a piece, except the last.
const PIECE_BYTES: usize = 64 << 10;
/// A longer record is damaged: the largest one, a session with all its results, is far below this.
const RECORD_BYTES_MAX: usize = 16 << 20;

/// Returns the pieces of the snapshot of `state`, in order. Needs memory for about one piece, whatever the size of the
/// state.
pub fn encode(state: &State) -> impl Iterator<Item = Bytes> + '_ {
    let mut records = records(state);
    std::iter::from_fn(move || {
        let mut piece = BytesMut::with_capacity(PIECE_BYTES + (PIECE_BYTES >> 3));
        while piece.len() < PIECE_BYTES {
            let Some(record) = records.next() else { break };
            let message = wire::SnapshotRecord { record: Some(record) };
            message.encode_length_delimited(&mut piece).expect("a growing buffer has room");
        }
        (!piece.is_empty()).then(|| piece.freeze())
    })
}

fn records(state: &State) -> impl Iterator<Item = Record> + '_ {
    let persistent = state.persistent();
    let authorities = Some(&*persistent.authorities).filter(|it| **it != Authorities::default());
    let rebalancing = Some(&persistent.rebalancing).filter(|it| **it != cluster::Rebalancing::default());
    let objects = (persistent.members.values().map(|member| Record::Member((&**member).into())))
        .chain(persistent.nodes.values().map(|node| Record::Node((&**node).into())))
        .chain(persistent.node_reports.iter().map(|(node, kept)| Record::NodeReport(kept_report(*node, kept))))
        .chain(persistent.containers.values().map(|container| Record::Container((&**container).into())))
        .chain(persistent.statuses.iter().map(|(id, status)| {
            Record::Status(wire::ContainerStatus { container: id.0, status: Some((&**status).into()) })
        }))
        .chain(persistent.templates.values().map(|template| Record::Template((&**template).into())))
        .chain(persistent.storages.values().map(|storage| Record::Storage((&**storage).into())))
        .chain(persistent.networks.values().map(|network| Record::Network((&**network).into())))
        .chain(persistent.groups.values().map(|group| Record::Group((&**group).into())))
        .chain(persistent.services.values().map(|service| Record::Service((&**service).into())))
        .chain(persistent.disks.values().map(|disk| Record::Disk((&**disk).into())))
        .chain(backup_records(&persistent.backups))
        .chain(notification_records(&persistent.notifications))
        .chain(rebalancing.map(|rebalancing| Record::Rebalancing(rebalancing.into())))
        .chain(
            (persistent.externals != cluster::Externals::default())
                .then(|| Record::Externals((&persistent.externals).into())),
        )
        .chain((persistent.power != cluster::Power::default()).then(|| Record::Power((&persistent.power).into())))
        .chain(persistent.updates.current.iter().map(|update| Record::Update((&**update).into())))
        .chain(persistent.updates.nodes.values().map(|update| Record::NodeUpdate((&**update).into())))
        .chain(persistent.mirrors.values().map(|mirror| Record::Mirror((&**mirror).into())))
        .chain(persistent.luns.values().map(|lun| Record::Lun((&**lun).into())))
        .chain(persistent.leases.values().map(|lease| Record::Lease((&**lease).into())))
        .chain(persistent.deleted.values().map(|deleted| Record::Deleted((&**deleted).into())))
        .chain(persistent.accounts.values().map(|account| Record::Account((&**account).into())))
        .chain(persistent.join_tokens.values().map(|token| Record::JoinToken((&**token).into())))
        .chain(authorities.map(|authorities| Record::Authorities(authorities.into())))
        .chain(persistent.oidc.iter().map(|oidc| Record::Oidc((&**oidc).into())))
        .chain(persistent.decisions.iter().map(|(revision, decision)| {
            Record::Decision(wire::RecordedDecision { revision: revision.0, decision: Some((&**decision).into()) })
        }))
        .chain(persistent.sessions.iter().map(|(id, open)| Record::Session(session(*id, open))));
    let hash = state.hash();
    let mut written = 0;
    let counted =
        std::iter::once(Record::Header(header(persistent))).chain(objects).map(Some).chain(std::iter::once(None));
    counted.map(move |record| {
        written += 1;
        record.unwrap_or_else(|| Record::End(wire::SnapshotEnd { records: written, state_hash: wide_bytes(hash.0) }))
    })
}

fn backup_records(backups: &cluster::Backups) -> impl Iterator<Item = Record> + '_ {
    let cluster::Backups { targets, coverage, runs, history, last_run } = backups;
    let coverage = coverage.iter().map(|((target, subject), coverage)| {
        let (subject, coverage) = (Some(subject.into()), Some((&**coverage).into()));
        Record::Coverage(wire::CoverageRecord { target: target.to_string(), subject, coverage })
    });
    (targets.values().map(|target| Record::BackupTarget((&**target).into())))
        .chain(coverage)
        .chain(runs.values().map(|run| Record::Run((&**run).into())))
        .chain(history.values().map(|run| Record::EndedRun((&**run).into())))
        .chain((*last_run != 0).then_some(Record::LastRun(*last_run)))
}

fn notification_records(notifications: &cluster::Notifications) -> impl Iterator<Item = Record> + '_ {
    let cluster::Notifications { targets, incidents, messages } = notifications;
    (targets.values().map(|target| Record::NotificationTarget((&**target).into())))
        .chain(incidents.values().map(|incident| Record::Incident((&**incident).into())))
        .chain(messages.values().map(|message| Record::Notification((&**message).into())))
}

fn header(persistent: &PersistentState) -> wire::SnapshotHeader {
    let PersistentState {
        cluster,
        generation,
        revision,
        clock,
        feature_level,
        next_member,
        next_node,
        next_container,
        membership,
        members: _,
        nodes: _,
        node_reports: _,
        containers: _,
        statuses: _,
        templates: _,
        storages: _,
        networks: _,
        groups: _,
        services: _,
        disks: _,
        backups: _,
        notifications: _,
        rebalancing: _,
        externals: _,
        power: _,
        site,
        deleted: _,
        leases: _,
        updates: _,
        mirrors: _,
        luns: _,
        accounts: _,
        join_tokens: _,
        authorities: _,
        oidc: _,
        settings,
        brake,
        decisions: _,
        sessions,
    } = persistent;
    let brake = match *brake {
        Brake::Off => brake::Brake::Off(wire::Nothing {}),
        Brake::On { since, silent, of } => brake::Brake::On(brake::On { since: since.0, silent, of }),
    };
    wire::SnapshotHeader {
        feature_level: persistent.level(),
        cluster_level: *feature_level,
        site: (*site != cluster::Site::default()).then(|| site.into()),
        cluster: wide_bytes(cluster.0),
        generation: generation.number,
        generation_id: generation_id(*generation),
        revision: revision.0,
        clock_unix_ms: clock.0,
        next_member: *next_member,
        next_node: *next_node,
        next_container: *next_container,
        membership: Some(membership.into()),
        settings: Some((&**settings).into()),
        brake: Some(wire::Brake { brake: Some(brake) }),
        sessions_horizon: sessions.horizon().map_or_else(Bytes::new, |id| wide_bytes(id.0)),
    }
}

fn kept_report(node: NodeId, kept: &KeptReport) -> wire::KeptReport {
    let KeptReport { incarnation, since, report } = kept;
    let report = Some((&**report).into());
    wire::KeptReport { node: node.0, incarnation: incarnation.0, since: since.0, report }
}

fn session(id: SessionId, session: &Session) -> wire::Session {
    let Session { forgotten, results } = session;
    let result = |(sequence, remembered): (&u64, &Remembered)| {
        let Remembered { revision, outcome, fingerprint, changed } = remembered;
        wire::Remembered {
            sequence: *sequence,
            revision: revision.0,
            outcome: Some(outcome.into()),
            fingerprint: *fingerprint,
            changed: *changed,
        }
    };
    wire::Session { id: wide_bytes(id.0), forgotten: *forgotten, results: results.iter().map(result).collect() }
}

/// Reads a snapshot in pieces of any size. Returns the state only when all of it has arrived and is right.
#[derive(Debug, Default)]
pub struct Reader {
    held: BytesMut,
    records: u64,
    persistent: Option<PersistentState>,
    feature_level: u32,
    open: Vec<(SessionId, Session)>,
    horizon: Option<SessionId>,
    end: Option<wire::SnapshotEnd>,
}

impl Reader {
    pub fn new() -> Reader {
        Reader::default()
    }

    /// Takes the next bytes. After an error the reader must not be used again.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        self.held.extend_from_slice(bytes);
        while let Some(record) = self.next_record()? {
            let message = wire::SnapshotRecord::decode(record)?;
            let record = message.record.ok_or_else(|| ConvertError::missing("record"))?;
            self.take(record)?;
        }
        Ok(())
    }

    /// Returns the state, if all of it has arrived and has the hash that the writer recorded.
    pub fn finish(self) -> Result<State, DecodeError> {
        let (Some(mut persistent), Some(end), true) = (self.persistent, self.end, self.held.is_empty()) else {
            return Err(damage("snapshot", "is cut short").into());
        };
        persistent.sessions = Sessions::restore(self.open, self.horizon);
        let state = State::restore(persistent);
        let said = StateHash(wide("end.state_hash", &end.state_hash)?);
        let differs = state.hash() != said && !planted!("snapshot-without-its-hash");
        if self.feature_level >= level::HASHES && differs {
            return Err(damage("end.state_hash", format!("is {said}, but the content gives {}", state.hash())).into());
        }
        Ok(state)
    }

    /// Returns the next whole record; `None` until there is one.
    fn next_record(&mut self) -> Result<Option<Bytes>, DecodeError> {
        let mut ahead = &self.held[..];
        let length = match prost::decode_length_delimiter(&mut ahead) {
            Ok(length) => length,
            // A varint that is cut off may become complete; ten bytes without an end are an error.
            Err(error) if self.held.len() >= 10 => return Err(error.into()),
            Err(_) => return Ok(None),
        };
        if length > RECORD_BYTES_MAX {
            return Err(damage("record", format!("claims {length} bytes")).into());
        }
        if ahead.len() < length {
            return Ok(None);
        }
        let prefix = self.held.len() - ahead.len();
        self.held.advance(prefix);
        Ok(Some(self.held.split_to(length).freeze()))
    }

    fn take(&mut self, record: Record) -> Result<(), ConvertError> {
        if self.end.is_some() {
            return Err(damage("record", "comes after the end"));
        }
        self.records += 1;
        let record = match record {
            Record::Header(header) if self.persistent.is_none() => return self.begin(header),
            Record::Header(_) => return Err(damage("header", "comes twice")),
            record => record,
        };
        let Some(persistent) = &mut self.persistent else { return Err(damage("header", "must come first")) };
        match record {
            Record::Header(_) => unreachable!("taken above"),
            Record::Member(member) => {
                let member: cluster::Member = part("member", Some(member))?;
                once(persistent.members.insert(member.id, Arc::new(member)), "member")
            }
            Record::Node(node) => {
                let node: cluster::Node = part("node", Some(node))?;
                once(persistent.nodes.insert(node.id, Arc::new(node)), "node")
            }
            Record::NodeReport(of) => {
                let (incarnation, since) = (Incarnation(of.incarnation), Revision(of.since));
                let report = Arc::new(part("node_report.report", of.report)?);
                let kept = KeptReport { incarnation, since, report };
                once(persistent.node_reports.insert(NodeId(of.node), Arc::new(kept)), "node_report")
            }
            Record::Container(container) => {
                let container: cluster::Container = part("container", Some(container))?;
                once(persistent.containers.insert(container.id, Arc::new(container)), "container")
            }
            Record::Status(of) => {
                let status: Status = part("status.status", of.status)?;
                once(persistent.statuses.insert(ContainerId(of.container), Arc::new(status)), "status")
            }
            Record::Template(template) => {
                let template: cluster::Template = part("template", Some(template))?;
                once(persistent.templates.insert(template.name.clone(), Arc::new(template)), "template")
            }
            Record::Storage(storage) => {
                let storage: cluster::Storage = part("storage", Some(storage))?;
                once(persistent.storages.insert(storage.name.clone(), Arc::new(storage)), "storage")
            }
            Record::Network(network) => {
                let network: cluster::Network = part("network", Some(network))?;
                once(persistent.networks.insert(network.name.clone(), Arc::new(network)), "network")
            }
            Record::Group(group) => {
                let group: cluster::Group = part("group", Some(group))?;
                once(persistent.groups.insert(group.name.clone(), Arc::new(group)), "group")
            }
            Record::Service(service) => {
                let service: cluster::Service = part("service", Some(service))?;
                once(persistent.services.insert(service.name.clone(), Arc::new(service)), "service")
            }
            Record::Disk(disk) => {
                let disk: cluster::Disk = part("disk", Some(disk))?;
                once(persistent.disks.insert(disk.name.clone(), Arc::new(disk)), "disk")
            }
            Record::Mirror(mirror) => {
                let mirror: cluster::Mirror = part("mirror", Some(mirror))?;
                once(persistent.mirrors.insert((mirror.volume, mirror.storage.clone()), Arc::new(mirror)), "mirror")
            }
            Record::Lun(lun) => {
                let lun: cluster::Lun = part("lun", Some(lun))?;
                once(persistent.luns.insert(lun.storage.clone(), Arc::new(lun)), "lun")
            }
            Record::NotificationTarget(target) => {
                let target: cluster::NotificationTarget = part("notification_target", Some(target))?;
                let targets = &mut persistent.notifications.targets;
                once(targets.insert(target.name.clone(), Arc::new(target)), "notification_target")
            }
            Record::Incident(it) => once(
                persistent.notifications.incidents.insert(it.number, Arc::new(part("incident", Some(it))?)),
                "incident",
            ),
            Record::Notification(it) => {
                let messages = &mut persistent.notifications.messages;
                once(messages.insert(it.number, Arc::new(part("notification", Some(it))?)), "notification")
            }
            Record::Externals(it) => {
                let before = std::mem::replace(&mut persistent.externals, part("externals", Some(it))?);
                once(Some(before).filter(|it| *it != cluster::Externals::default()), "externals")
            }
            Record::Lease(it) => {
                let lease: cluster::DhcpLease = part("lease", Some(it))?;
                once(persistent.leases.insert(lease.grant.address, Arc::new(lease)), "lease")
            }
            Record::Deleted(it) => {
                let deleted: cluster::DeletedContainer = part("deleted", Some(it))?;
                once(persistent.deleted.insert(deleted.container.id, Arc::new(deleted)), "deleted container")
            }
            Record::Power(it) => {
                let before = std::mem::replace(&mut persistent.power, part("power", Some(it))?);
                once(Some(before).filter(|it| *it != cluster::Power::default()), "power")
            }
            Record::Rebalancing(it) => {
                let before = std::mem::replace(&mut persistent.rebalancing, part("rebalancing", Some(it))?);
                once(Some(before).filter(|it| *it != cluster::Rebalancing::default()), "rebalancing")
            }
            Record::Update(it) => {
                once(persistent.updates.current.replace(Arc::new(part("update", Some(it))?)), "update")
            }
            Record::NodeUpdate(it) => {
                let update: cluster::NodeUpdate = part("node_update", Some(it))?;
                once(persistent.updates.nodes.insert(update.node, Arc::new(update)), "node_update")
            }
            Record::BackupTarget(target) => {
                let target: cluster::BackupTarget = part("backup_target", Some(target))?;
                once(persistent.backups.targets.insert(target.name.clone(), Arc::new(target)), "backup_target")
            }
            Record::Coverage(of) => {
                let key = (name("coverage.target", &of.target)?, part("coverage.subject", of.subject)?);
                once(persistent.backups.coverage.insert(key, Arc::new(part("coverage", of.coverage)?)), "coverage")
            }
            Record::Run(run) => {
                once(persistent.backups.runs.insert(run.number, Arc::new(part("run", Some(run))?)), "run")
            }
            Record::EndedRun(run) => once(
                persistent.backups.history.insert(run.number, Arc::new(part("ended_run", Some(run))?)),
                "ended_run",
            ),
            Record::LastRun(number) => {
                persistent.backups.last_run = number;
                Ok(())
            }
            Record::Account(account) => {
                let account: cluster::Account = part("account", Some(account))?;
                once(persistent.accounts.insert(account.name.clone(), Arc::new(account)), "account")
            }
            Record::JoinToken(token) => {
                let token: cluster::JoinToken = part("join_token", Some(token))?;
                once(persistent.join_tokens.insert(token.secret, Arc::new(token)), "join_token")
            }
            Record::Authorities(authorities) => {
                persistent.authorities = Arc::new(authorities.into());
                Ok(())
            }
            Record::Oidc(oidc) => once(persistent.oidc.replace(Arc::new(part("oidc", Some(oidc))?)), "oidc"),
            Record::Decision(of) => {
                let decision: Decision = part("decision.decision", of.decision)?;
                once(persistent.decisions.insert(Revision(of.revision), Arc::new(decision)), "decision")
            }
            Record::Session(session) => {
                self.open.push(open_session(session)?);
                Ok(())
            }
            Record::End(end) if end.records == self.records => {
                self.end = Some(end);
                Ok(())
            }
            Record::End(end) => {
                Err(damage("end.records", format!("is {}, but {} were read", end.records, self.records)))
            }
        }
    }

    fn begin(&mut self, header: wire::SnapshotHeader) -> Result<(), ConvertError> {
        crate::readable(header.feature_level)?;
        self.feature_level = header.feature_level;
        let brake = match header.brake.and_then(|brake| brake.brake).ok_or_else(|| ConvertError::missing("brake"))? {
            brake::Brake::Off(_) => Brake::Off,
            brake::Brake::On(on) => Brake::On { since: Revision(on.since), silent: on.silent, of: on.of },
        };
        if !header.sessions_horizon.is_empty() {
            self.horizon = Some(SessionId(wide("sessions_horizon", &header.sessions_horizon)?));
        }
        self.persistent = Some(PersistentState {
            cluster: ClusterId(wide("cluster", &header.cluster)?),
            generation: generation(header.generation, &header.generation_id)?,
            revision: Revision(header.revision),
            clock: WallTime(header.clock_unix_ms),
            feature_level: header.cluster_level,
            next_member: header.next_member,
            next_node: header.next_node,
            next_container: header.next_container,
            membership: part("membership", header.membership)?,
            members: Default::default(),
            nodes: Default::default(),
            node_reports: Default::default(),
            containers: Default::default(),
            statuses: Default::default(),
            templates: Default::default(),
            storages: Default::default(),
            networks: Default::default(),
            groups: Default::default(),
            services: Default::default(),
            disks: Default::default(),
            backups: Default::default(),
            notifications: Default::default(),
            rebalancing: Default::default(),
            externals: Default::default(),
            power: Default::default(),
            site: header.site.map(TryInto::try_into).transpose()?.unwrap_or_default(),
            deleted: Default::default(),
            leases: Default::default(),
            updates: Default::default(),
            mirrors: Default::default(),
            luns: Default::default(),
            accounts: Default::default(),
            join_tokens: Default::default(),
            authorities: Default::default(),
            oidc: None,
            settings: Arc::new(part("settings", header.settings)?),
            brake,
            decisions: Default::default(),
            sessions: Sessions::default(),
        });
        Ok(())
    }
}

/// Decodes a whole snapshot.
pub fn decode(bytes: &[u8]) -> Result<State, DecodeError> {
    let mut reader = Reader::new();
    reader.push(bytes)?;
    reader.finish()
}

fn open_session(session: wire::Session) -> Result<(SessionId, Session), ConvertError> {
    let id = SessionId(wide("session.id", &session.id)?);
    let result = |result: wire::Remembered| {
        let outcome = outcome(result.outcome)?;
        Ok((
            result.sequence,
            Remembered {
                revision: Revision(result.revision),
                outcome,
                fingerprint: result.fingerprint,
                changed: result.changed,
            },
        ))
    };
    let results = session.results.into_iter().map(result).collect::<Result<_, ConvertError>>()?;
    Ok((id, Session { forgotten: session.forgotten, results }))
}

fn once<T>(before: Option<T>, what: &str) -> Result<(), ConvertError> {
    before.map_or(Ok(()), |_| Err(damage(what, "comes twice")))
}

fn damage(field: &str, problem: impl Into<String>) -> ConvertError {
    ConvertError::invalid(field, problem).hint("the snapshot is damaged or was written by another version")
}
