//! Samples of feature level 16: shutdowns, copies that leave, the default network, and rechecks.

use cluster::command::MirrorCommand;
use cluster::*;

use super::name;

pub fn commands(node: NodeId, container: ContainerId) -> Vec<Command> {
    let (member, incarnation, volume) = (MemberId(2), Incarnation(9), VolumeId(4));
    let power = [
        PowerCommand::ShutDown { within: Some(Span::seconds(90)) },
        PowerCommand::ShutDown { within: None },
        PowerCommand::Resume,
        PowerCommand::NoteMember {
            member,
            action: Some(PowerAction::PowerOff),
            absent: vec![MemberId(3)],
            is_certain: true,
        },
        PowerCommand::NoteMember { member, action: None, absent: Vec::new(), is_certain: false },
        PowerCommand::NoteNode { node, incarnation, waits: true },
        PowerCommand::StopContainer { container, epoch: Epoch(5) },
        PowerCommand::Advance { silent: vec![node] },
    ];
    let report = |(state, ask)| {
        let (storage, address) = (name("own"), "10.0.0.1".into());
        let finding = Box::new(MirrorFinding {
            result: None,
            usage: Default::default(),
            volume,
            storage,
            version: 7,
            state,
            address,
            ask,
            has_removed: false,
        });
        Command::Mirror { volume, storage: name("own"), command: MirrorCommand::Report { node, incarnation, finding } }
    };
    let mirrors = [(CopyState::Leaving, None), (CopyState::Ready, Some(MirrorAsk::Seal))].map(report);
    let defaults =
        [Some(name("lan")), None].map(|name| Command::Externals(ExternalsCommand::SetDefaultNetwork { name }));
    let reports = vec![Report { container, epoch: Epoch(5), what: Reported::Rechecked { after: Revision(8) } }];
    let findings = [(container, LiveFinding { skips_pre_copy: true, ..LiveFinding::default() })].into();
    let live = LiveReport { works: true, findings, ..LiveReport::default() }.into();
    let readiness = [
        Command::Power(PowerCommand::NotePowerCut { node }),
        Command::ReportStatus { node, incarnation, reports },
        Command::ReportNode {
            node,
            incarnation,
            report: NodeReport { rechecked: Revision(8), live, ..NodeReport::default() }.into(),
        },
    ];
    power.map(Command::Power).into_iter().chain(mirrors).chain(defaults).chain(readiness).collect()
}
