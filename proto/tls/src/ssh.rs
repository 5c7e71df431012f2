//! Makes host keys for the SSH server of a container, in the format of OpenSSH (its file PROTOCOL.key).

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rcgen::KeyPair;

const KIND: &str = "ssh-ed25519";
/// Place of the secret in a key of PKCS #8 (RFC 8410, 7).
const SEED: std::ops::Range<usize> = 16..48;
/// Characters in a line of the private file.
const LINE: usize = 70;

/// Content of `ssh_host_ed25519_key` and of its `.pub`.
pub struct SshHostKey {
    pub private: String,
    pub public: String,
}

impl SshHostKey {
    pub fn generate() -> SshHostKey {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("the kernel has random numbers");
        let public = strings(&[KIND.as_bytes(), pair.public_key_raw()]);
        let secret = [&pair.serialized_der()[SEED], pair.public_key_raw()].concat();
        // Two equal numbers, which show that a password was right; the key; an empty comment; padding.
        let mut private = [&[0; 8], &public[..], &strings(&[&secret, b""])].concat();
        private.extend(1..=(private.len().next_multiple_of(8) - private.len()) as u8);
        let unencrypted = strings(&[b"none", b"none", b""]);
        let file = [&b"openssh-key-v1\0"[..], &unencrypted, &1_u32.to_be_bytes(), &strings(&[&public, &private])];
        let encoded = BASE64_STANDARD.encode(file.concat());
        let lines: Vec<_> = encoded.as_bytes().chunks(LINE).map(String::from_utf8_lossy).collect();
        let label = "OPENSSH PRIVATE KEY-----";
        SshHostKey {
            private: format!("-----BEGIN {label}\n{}\n-----END {label}\n", lines.join("\n")),
            public: format!("{KIND} {}\n", BASE64_STANDARD.encode(public)),
        }
    }
}

/// Each with its length before it (RFC 4251, 5).
fn strings(parts: &[&[u8]]) -> Vec<u8> {
    parts.iter().flat_map(|part| [&(part.len() as u32).to_be_bytes()[..], part].concat()).collect()
}
