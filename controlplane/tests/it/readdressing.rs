//! Members get other addresses, and keep their ids and everything that they have stored.

use std::net::SocketAddr;
use std::path::Path;

use controlplane::config::Config;
use proto::v1;

use crate::support::*;

/// Starts the member of `data_dir` at another address of loopback, with the ports of `old`.
async fn start_at(old: &TestMember, data_dir: &Path, host: [u8; 4], advertises: bool) -> TestMember {
    let [listen, peer_listen] = [old.api, old.peer].map(|address| SocketAddr::new(host.into(), address.port()));
    let advertise_peer = advertises.then(|| peer_listen.to_string());
    TestMember::start_with("moved", Config { listen, peer_listen, advertise_peer, ..config("moved", data_dir) }).await
}

async fn await_registered(all: &[TestMember]) {
    for member in all {
        until("every member is reached at its address", async || {
            let status = member.status().await;
            let is_listed = |it: &TestMember| {
                let address = Some(v1::MemberAddress { api: it.api.to_string(), peer: it.peer.to_string() });
                status.members.iter().any(|listed| listed.address == address && listed.reachable)
            };
            all.iter().all(is_listed)
        })
        .await;
    }
}

#[tokio::test]
async fn one_member_at_a_new_address_is_found_again() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut members = three(dir.path()).await;
    members[1].stop().await;
    members[1] = start_at(&members[1], &members[1].data_dir, [127, 0, 1, 2], true).await;
    await_registered(&members).await;
}

#[tokio::test]
async fn all_members_at_new_addresses_come_back_by_one_call_each() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut members = three(dir.path()).await;
    furnish(&members[0], "web").await;
    for member in &mut members {
        member.stop().await;
    }
    for (host, member) in (1..).zip(&mut members) {
        *member = start_at(member, &member.data_dir, [127, 0, 2, host], false).await;
    }
    let addresses: Vec<String> = members.iter().map(|member| member.peer.to_string()).collect();
    for member in members.iter().chain(&members) {
        let (addresses, host) = (addresses.clone(), member.peer.ip().to_string());
        let request = v1::ReconnectRequest { addresses, host, ..Default::default() };
        let reply = member.cluster().reconnect(request).await.expect("it needs no majority").into_inner();
        assert!(reply.answers.iter().all(|answer| answer.fault.is_empty()), "{reply:?}");
    }
    await_registered(&members).await;
    let request = v1::GetContainerRequest { container: "web".into(), consistent: true, ..Default::default() };
    members[2].containers().get(request).await.expect("nothing is lost");
}

#[tokio::test]
async fn copy_of_a_member_does_not_take_the_place_of_its_original() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut members = three(dir.path()).await;
    members[1].stop().await;
    let copied = dir.path().join("copy");
    let status = std::process::Command::new("cp").arg("-a").args([&members[1].data_dir, &copied]).status();
    assert!(status.expect("cp runs").success());
    members[1].start_again().await;

    let copy = start_at(&members[1], &copied, [127, 0, 3, 2], true).await;
    let request = v1::ReconnectRequest { new_hardware: true, ..Default::default() };
    let refusal = copy.cluster().reconnect(request).await.expect_err("the original answers");
    assert_eq!(reason(&refusal), "cloned-machine");
    // The leader has judged the copy's report by the time it registers that of another member.
    members[2].stop().await;
    members[2] = start_at(&members[2], &members[2].data_dir, [127, 0, 3, 3], true).await;
    await_registered(&members).await;
}
