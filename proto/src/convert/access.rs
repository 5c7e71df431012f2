//! Accounts, tokens, authorities, and machines that join.

use std::sync::Arc;

use cluster::{Account, AccountRole, AccountToken, Authorities, JoinRequest, JoinToken, NewMember, NewNode};
use prost::bytes::Bytes;

use super::fields::{empty_is_none, same_fields};
use super::same_variants;
use crate::{v1, wire};

same_variants! {
    AccountRole = wire::AccountRole { Metrics, Viewer, Operator, Admin }
    AccountRole = v1::AccountRole { Metrics, Viewer, Operator, Admin }
}

same_fields! {
    AccountToken = wire::AccountToken {
        secret, label, created: created_unix_ms, expires: expires_unix_ms, ends_with with empty_is_none,
    }
    Account = wire::Account { name, role, tokens, person }
    JoinToken = wire::JoinToken { secret, members, nodes, expires: expires_unix_ms, for_node with empty_is_none }
    JoinRequest = wire::Join { token, name, member, node }
    NewMember = wire::join::Member { peer_address, api_address, secret }
    NewNode = wire::join::Node { role, labels, failure_domain, secret, is_never_paused }
}

impl From<&Authorities> for wire::Authorities {
    fn from(authorities: &Authorities) -> wire::Authorities {
        let Authorities { certificates, accepts_plain } = authorities;
        let certificates = certificates.iter().map(|it| Bytes::copy_from_slice(it)).collect();
        wire::Authorities { certificates, accepts_plain: *accepts_plain }
    }
}

impl From<wire::Authorities> for Authorities {
    fn from(authorities: wire::Authorities) -> Authorities {
        let certificates = authorities.certificates.iter().map(|it| Arc::from(&it[..])).collect();
        Authorities { certificates, accepts_plain: authorities.accepts_plain }
    }
}

/// Returns the admission of a member that has entered by a join token, with the secret that it drew.
pub fn admission(entered: &wire::Entered, name: &str, secret: String, learner: bool) -> v1::Admission {
    let member = |member: &wire::Member| v1::Member {
        reference: format!("@{}", cluster::MemberId(member.id)),
        id: member.id,
        name: member.name.clone(),
        address: Some(v1::MemberAddress { api: member.api_address.clone(), peer: member.peer_address.clone() }),
        ..Default::default()
    };
    v1::Admission {
        cluster_id: hex::encode(&entered.cluster),
        generation: entered.generation,
        generation_id: hex::encode(&entered.generation_id),
        member: entered.member,
        name: name.to_owned(),
        secret,
        members: entered.members.iter().map(member).collect(),
        cluster_name: entered.cluster_name.clone(),
        learner,
        authorities: entered.authorities.iter().map(|it| it.to_vec()).collect(),
    }
}
