//! The lab's NFS server: Linux nfsd on ext4, with the export and the mount options of `docs/guides/storage/nfs.md`.

use super::network::Network;
use super::vm::Vm;

/// Last part of the server's addresses.
pub const SERVER: u8 = 1;
/// The exported folder on the server.
pub const EXPORT: &str = "/srv/quorate";
/// Versions of NFS that every node has mounted, each from a folder of its own.
pub const VERSIONS: [&str; 3] = ["3", "4.1", "4.2"];

/// A further folder, mounted with NFS 4.2, that is no storage yet.
pub const SPARE: &str = "spare";

/// Returns the folder on the nodes at which a version or [`SPARE`] is mounted.
pub fn mount_point(folder: &str) -> String {
    format!("/mnt/nfs-{folder}")
}

/// Starts the server for the first time. It has no clients to wait for, so its grace period is cut short if it has any.
pub fn serve(server: &Vm) {
    serve_again(server);
    server.run("echo Y >/proc/fs/nfsd/v4_end_grace || true");
}

/// Starts the server on a machine that has just booted.
pub fn serve_again(server: &Vm) {
    let (clients, versions) = (Network::Storage.address(0), VERSIONS.join(" "));
    server.run(&format!(
        "mkdir -p {EXPORT} /run/rpc_pipefs; cd {EXPORT}; mkdir -p {SPARE} {versions}; sync
        modprobe nfsd; mount -t nfsd nfsd /proc/fs/nfsd; mount -t rpc_pipefs pipes /run/rpc_pipefs
        echo '{EXPORT} {clients}/24(rw,sync,no_root_squash,no_subtree_check)' >/etc/exports
        {{ rpcbind; rpc.statd; nfsdcld; exportfs -r; rpc.mountd; }} >/var/log/nfs 2>&1
        sleep 1 # nfsd looks for nfsdcld only once
        rpc.nfsd 8"
    ));
}

/// Returns the command that mounts `folder` of the server at `target`.
pub fn mount_command(folder: &str, version: &str, target: &str) -> String {
    // The nodes run no lock service for NFS 3. Images need no locks.
    let locks = if version == "3" { ",nolock" } else { "" };
    let server = Network::Storage.address(SERVER);
    format!("mkdir -p {target}; mount -t nfs -o vers={version},hard{locks} {server}:{folder} {target}")
}

/// Mounts every version on a node.
pub fn mount(node: &Vm) {
    let shares = VERSIONS.into_iter().map(|version| (version, version)).chain([(SPARE, "4.2")]);
    let mounts =
        shares.map(|(folder, version)| mount_command(&format!("{EXPORT}/{folder}"), version, &mount_point(folder)));
    node.run(&mounts.collect::<Vec<_>>().join("\n"));
}

/// Switches delegations on or off for files that are opened from now on.
pub fn allow_delegations(server: &Vm, allowed: bool) {
    server.run(&format!("echo {} >/proc/sys/fs/leases-enable", u8::from(allowed)));
}

/// Returns the server's line for each delegation that it has given out.
pub fn delegations(server: &Vm) -> Vec<String> {
    let states = server.run("cat /proc/fs/nfsd/clients/*/states");
    states.lines().filter(|line| line.contains("type: deleg")).map(str::to_owned).collect()
}
