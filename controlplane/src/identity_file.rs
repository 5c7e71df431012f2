//! The identity file `member.toml` beside the store: id, cluster, secret and addresses of this member. The file is
//! whole or absent, readable by its owner only, and has a checksum, so that a flipped bit cannot turn one member into
//! another.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use cluster::{ClusterId, Generation, Member, MemberId, Name, Revision, SecretHash};
use proto::{Problem, v1};
use serde::{Deserialize, Serialize};

use crate::private_file::{self, NotReplaced};
use crate::secret::Secret;

const FILE: &str = "member.toml";

/// Content of the identity file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    pub cluster: ClusterId,
    pub cluster_name: String,
    pub generation: Generation,
    pub member: MemberId,
    pub name: Name,
    pub secret: Secret,
    /// The member follows the log and does not want to vote.
    pub learner: bool,
    /// The store of this member was created. If the store is missing although this is set, data was lost and nobody
    /// knows what the member had promised.
    pub made: bool,
    /// Members known when the file was written.
    pub seeds: Vec<Seed>,
}

/// A member and its addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Seed {
    pub member: u64,
    pub name: String,
    pub peer: String,
    pub api: String,
}

#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    #[error("cannot {operation} {path}")]
    Io { operation: &'static str, path: String, source: io::Error },
    #[error("{path} is damaged: {problem}")]
    Unreadable { path: String, problem: String },
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityFileV1 {
    /// This is the first field, so that a truncated file still has it.
    checksum: String,
    cluster: String,
    cluster_name: String,
    generation: Generation,
    member: u64,
    name: String,
    secret: String,
    #[serde(default)]
    learner: bool,
    #[serde(default)]
    made: bool,
    #[serde(default)]
    seeds: Vec<Seed>,
}

impl Admission {
    /// Reads the file in `folder`. Returns `None` if no member was ever admitted there.
    pub fn read(folder: &Path) -> Result<Option<Admission>, AdmissionError> {
        let path = folder.join(FILE);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let path = path.display().to_string();
                return Err(AdmissionError::Unreadable { path, problem: "it is not text".to_owned() });
            }
            Err(source) => return Err(failed("read", &path)(source)),
        };
        let unreadable = |problem: String| AdmissionError::Unreadable { path: path.display().to_string(), problem };
        let stored: IdentityFileV1 = toml::from_str(&text).map_err(|error| unreadable(error.message().to_owned()))?;
        if stored.checksum != stored.checksum() {
            return Err(unreadable("its checksum is wrong".to_owned()));
        }
        stored.admission().map(Some).map_err(|problem| unreadable(problem.to_owned()))
    }

    /// Writes the file. It is durable when this returns.
    pub fn write(&self, folder: &Path) -> Result<(), AdmissionError> {
        let Admission { cluster, cluster_name, generation, member, name, secret, learner, made, seeds } = self;
        let mut stored = IdentityFileV1 {
            checksum: String::new(),
            cluster: cluster.to_string(),
            cluster_name: cluster_name.clone(),
            generation: *generation,
            member: member.0,
            name: name.to_string(),
            secret: secret.hex(),
            learner: *learner,
            made: *made,
            seeds: seeds.clone(),
        };
        stored.checksum = stored.checksum();
        let text = stored.text();
        let not_replaced = |NotReplaced { operation, path, source }| AdmissionError::Io { operation, path, source };
        private_file::replace(&folder.join(FILE), text.as_bytes()).map_err(not_replaced)
    }

    /// Moves the file of `folder` to `target`, if there is one, so that no member starts under this id again.
    pub fn put_aside(folder: &Path, target: &Path) -> Result<(), AdmissionError> {
        let path = folder.join(FILE);
        match fs::rename(&path, target) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed("move aside", &path)(error)),
            _ => {}
        }
        File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed("sync", folder))
    }

    /// Returns the members in this file whose names are valid: enough to reach them.
    pub fn members(&self) -> Vec<Arc<Member>> {
        let member = |seed: &Seed| {
            Some(Arc::new(Member {
                id: MemberId(seed.member),
                name: Name::new(&seed.name).ok()?,
                peer_address: seed.peer.as_str().into(),
                api_address: seed.api.as_str().into(),
                secret: SecretHash::default(),
                added: Revision(0),
            }))
        };
        self.seeds.iter().filter_map(member).collect()
    }

    /// Reads an admission as `AddMember` returns it and `Enrol` takes it.
    pub fn from_message(admission: v1::Admission) -> Result<Admission, Problem> {
        let v1::Admission {
            cluster_id,
            generation,
            member,
            name,
            secret,
            members,
            cluster_name,
            learner,
            generation_id,
            authorities: _,
        } = admission;
        let parse_id = |text: &str| cluster(text).map(|id| id.0);
        let generation_id = match &*generation_id {
            "" => 0,
            text => parse_id(text)
                .ok_or_else(|| Problem::invalid("admission.generation_id", "is not 32 hexadecimal digits"))?,
        };
        let seed = |member: v1::Member| {
            let address = member.address.unwrap_or_default();
            Seed { member: member.id, name: member.name, peer: address.peer, api: address.api }
        };
        if member == 0 || generation == 0 {
            return Err(Problem::invalid("admission.member", "is required"));
        }
        Ok(Admission {
            cluster: cluster(&cluster_id)
                .ok_or_else(|| Problem::invalid("admission.cluster_id", "is not a cluster id"))?,
            cluster_name,
            generation: Generation { number: generation, id: generation_id },
            member: MemberId(member),
            name: Name::new(&name).map_err(|error| Problem::invalid("admission.name", error.to_string()))?,
            secret: Secret::from_hex(&secret).ok_or_else(|| Problem::invalid("admission.secret", "is not a secret"))?,
            learner,
            made: false,
            seeds: members.into_iter().map(seed).collect(),
        })
    }
}

impl IdentityFileV1 {
    fn text(&self) -> String {
        toml::to_string_pretty(self).expect("plain tables are TOML")
    }

    /// Returns the checksum over all other fields.
    fn checksum(&self) -> String {
        let bare = IdentityFileV1 { checksum: String::new(), ..self.clone() };
        format!("{:08x}", record::checksum(bare.text().as_bytes()))
    }

    fn admission(self) -> Result<Admission, &'static str> {
        let IdentityFileV1 {
            checksum: _,
            cluster: id,
            cluster_name,
            generation,
            member,
            name,
            secret,
            learner,
            made,
            seeds,
        } = self;
        Ok(Admission {
            cluster: cluster(&id).ok_or("cluster is not 32 hexadecimal digits")?,
            cluster_name,
            generation,
            member: MemberId(member),
            name: Name::new(&name).map_err(|_| "name is not valid")?,
            secret: Secret::from_hex(&secret).ok_or("secret is not 32 hexadecimal digits")?,
            learner,
            made,
            seeds,
        })
    }
}

/// Returns the certificates of the authorities that an admission names, newest first.
pub fn authorities_of(admission: &v1::Admission) -> Vec<Arc<[u8]>> {
    admission.authorities.iter().map(|it| Arc::from(&it[..])).collect()
}

fn cluster(text: &str) -> Option<ClusterId> {
    let digits = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    digits.then(|| u128::from_str_radix(text, 16).ok().map(ClusterId))?
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> AdmissionError + use<> {
    let path = path.display().to_string();
    move |source| AdmissionError::Io { operation, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn admission() -> Admission {
        Admission {
            cluster: ClusterId(0xfeed),
            cluster_name: "home".into(),
            generation: Generation::numbered(1),
            member: MemberId(3),
            name: Name::new("three").expect("a name"),
            secret: Secret::draw(),
            learner: true,
            made: true,
            seeds: vec![Seed { member: 1, name: "one".into(), peer: "a:1".into(), api: "a:2".into() }],
        }
    }

    #[test]
    fn identity_files_survive_the_disk_and_are_nobody_elses_business() {
        let folder = tempfile::tempdir().expect("a folder");
        assert_eq!(Admission::read(folder.path()).expect("readable"), None);
        let admission = admission();
        admission.write(folder.path()).expect("written");
        assert_eq!(Admission::read(folder.path()).expect("readable"), Some(admission));
        let mode = fs::metadata(folder.path().join(FILE)).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    /// A damaged file must not be read as another member, another cluster, another secret, or no member at all.
    #[test]
    fn damaged_identity_files_say_the_same_or_are_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let admission = admission();
        admission.write(folder.path()).expect("written");
        let path = folder.path().join(FILE);
        let whole = fs::read(&path).expect("there");
        let mut refused = 0;
        let mut check = |bytes: &[u8], what: String| {
            fs::write(&path, bytes).expect("written");
            match Admission::read(folder.path()) {
                Ok(found) => assert_eq!(found.as_ref(), Some(&admission), "{what}"),
                Err(error) => {
                    refused += 1;
                    assert!(error.to_string().contains(FILE), "{what}: {error}");
                }
            }
        };
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 1 << (at % 8);
            check(&bytes, format!("byte {at}"));
            check(&whole[..at], format!("cut to {at} bytes"));
        }
        assert!(refused > whole.len() * 3 / 2, "{refused} of {} were refused", whole.len() * 2);
    }

    #[test]
    fn identity_files_that_were_tampered_with_say_what_is_wrong() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join(FILE), "cluster = \"x\"\nsecert = 1\n").expect("written");
        let error = Admission::read(folder.path()).expect_err("a typo");
        assert!(error.to_string().contains("secert"), "{error}");
    }
}
