//! Targets on real servers, which listen in the lab's own network, and nodes whose restic is unfit.

use std::net::TcpStream;
use std::process::Child;

use tests::lab::outside::outside;

use super::*;

const HOST: &str = "10.77.0.254";

/// A server that ends with this value.
struct Server(Child);

impl Server {
    fn start(lab: &Lab, port: u16, line: &str, environment: &[(&str, &str)]) -> Server {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", lab.switch)).args(line.split(' ')).env("HOME", &lab.dir);
        let child = command.envs(environment.iter().copied()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let server = Server(child.expect("nsenter runs"));
        until_so(&format!("{line} listens"), || outside(lab, move || TcpStream::connect((HOST, port)).is_ok()));
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Saves `web` to the target and restores a file from there.
fn round_trip(lab: &Lab, target: &str) {
    script(lab, "web", &format!("echo {target} >/data/file"));
    lab.line(&format!("backup now web --target {target}"));
    lab.line(&format!("backup restore web --target {target} --path /data/file --to /data/{target}"));
    assert_eq!(script(lab, "web", &format!("cat /data/{target}")).trim(), target);
}

#[test]
#[ignore = "tests/group lab-features"]
fn s3_keeps_backups_and_nobody_but_admins_sees_its_secrets() {
    let test = "backups::targets::s3_keeps_backups_and_nobody_but_admins_sees_its_secrets";
    if !has_tools(test, &["minio"]) {
        return;
    }
    tell(test, |lab| {
        const KEY: &str = "key-of-the-bucket";
        import_shell(lab);
        run(lab, "web", "");
        let login = [
            ("MINIO_ROOT_USER", "quorate"),
            ("MINIO_ROOT_PASSWORD", KEY),
            ("MINIO_BROWSER", "off"),
            ("MINIO_UPDATE", "off"),
        ];
        let line = format!("minio server --address {HOST}:9000 {}/s3", lab.dir.display());
        let server = Server::start(lab, 9000, &line, &login);
        let add = |key: &str| {
            let mut add =
                lab.client(&["-o", "json", "backup", "target", "add", "s3", &format!("s3:http://{HOST}:9000/backups")]);
            add.env("AWS_ACCESS_KEY_ID", "quorate").env("AWS_SECRET_ACCESS_KEY", key).output().expect("it runs")
        };
        assert!(!add("wrong").status.success());
        let added = add(KEY);
        assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
        let password = serde_json::from_slice::<Value>(&added.stdout).expect("JSON")["password"].take();
        assert_eq!(lab.line("backup target password")["password"], password);
        round_trip(lab, "s3");

        let id = backups_of(lab, "web")[0]["id"].as_str().expect("an id").to_owned();
        let mut seen = ["get", "backup target list", "events", "backup runs --all", &format!("backup show {id}")]
            .map(|line| lab.line(line).to_string())
            .concat();
        for machine in fs::read_dir(&lab.dir).expect("a folder").flatten() {
            seen.extend(
                ["member.log", "agent.log"].iter().flat_map(|log| fs::read_to_string(machine.path().join(log))),
            );
        }
        assert!(seen.contains("s3:http") && !seen.contains(KEY) && !seen.contains(password.as_str().expect("text")));

        drop(server);
        refused(lab, "backup now web", "does not answer");
        assert_eq!((script(lab, "web", "echo $QUORATE_EPOCH").as_str(), lab.fencings().len()), ("1\n", 0));
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn sftp_and_rest_servers_keep_backups() {
    let test = "backups::targets::sftp_and_rest_servers_keep_backups";
    if !has_tools(test, &["rclone", "ssh-keygen"]) {
        return;
    }
    tell(test, |lab| {
        import_shell(lab);
        run(lab, "web", "");
        let dir = lab.dir.display();
        for key in ["host", "user"] {
            let made = Command::new("ssh-keygen")
                .args(["-q", "-t", "ed25519", "-N", "", "-f"])
                .arg(lab.dir.join(key))
                .status();
            assert!(made.expect("it runs").success());
        }
        let public = |key: &str| fs::read_to_string(lab.dir.join(format!("{key}.pub"))).expect("a key");
        for (file, key) in [("hosts", "host"), ("wrong-hosts", "user")] {
            fs::write(lab.dir.join(file), format!("[{HOST}]:2022 {}", public(key))).expect("written");
        }
        fs::create_dir(lab.dir.join("served")).expect("a folder");
        let line = format!(
            "rclone serve sftp {dir}/served --addr {HOST}:2022 --key {dir}/host --authorized-keys {dir}/user.pub"
        );
        let _sftp = Server::start(lab, 2022, &line, &[]);
        let add =
            format!("backup target add sftp sftp://backup@{HOST}:2022//sftp --ssh-key {dir}/user --ssh-known-hosts");
        refused(lab, &format!("{add} {dir}/wrong-hosts"), "ssh cannot log in");
        lab.line(&format!("{add} {dir}/hosts"));
        round_trip(lab, "sftp");

        let line =
            format!("rclone serve restic {dir}/served --addr {HOST}:8000 --user quorate --pass word --append-only");
        let _rest = Server::start(lab, 8000, &line, &[]);
        refused(
            lab,
            &format!("backup target add rest rest:http://quorate:word@{HOST}:8000/rest"),
            "RESTIC_REST_USERNAME",
        );
        let login = "--env RESTIC_REST_USERNAME=quorate --env RESTIC_REST_PASSWORD=word";
        lab.line(&format!("backup target add rest rest:http://{HOST}:8000/rest {login}"));
        round_trip(lab, "rest");
        let id = lab.line("backup list web --target rest")["backups"][0]["id"].take();
        refused(lab, &format!("backup forget {} --target rest", id.as_str().expect("an id")), "unable to remove");
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn wrong_password_and_unfit_restic_are_named() {
    with_vault("backups::targets::wrong_password_and_unfit_restic_are_named", 64, |lab| {
        lab.line("backup target remove vault");
        refused(lab, &format!("backup target add vault {VAULT}"), "the password does not open the repository");
        refused(lab, "backup target add vault /mnt", "has files but no repository");
        refused(lab, "backup target add vault /mnt/unmounted/backups", "does not exist");
        add_vault(lab);

        let folder = lab.dir.join("old");
        fs::create_dir(&folder).expect("a folder");
        write_program(&folder.join("restic"), "echo restic 0.14.0 compiled with go1.19.8 on linux/amd64");
        let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default());
        lab.dev("kill", &["node-1"]);
        lab.dev_with("power-on", &["node-1"], &[("PATH", &path)]);
        lab.await_health("node-1", "UP");
        until_so("node-1 names its restic", || {
            lab.say(&["backup", "target", "check"])
                .is_err_and(|text| text.contains("is restic 0.14.0; install 0.17.1 or later"))
        });

        let found = Command::new("sh").args(["-c", "command -v restic"]).output().expect("sh runs").stdout;
        let mut hide = Command::new("nsenter");
        hide.arg(format!("--target={}", lab.services("node-2", "quorate-agent")[0])).args([
            "--mount",
            "mount",
            "--bind",
            "/dev/null",
        ]);
        assert!(hide.arg(String::from_utf8_lossy(&found).trim()).status().expect("nsenter runs").success());
        run(lab, "web", "--possible-owner node-2");
        refused(lab, "backup now web", "restic is not installed; install the package restic");
    });
}
