//! Checks a line for `authorized_keys` (sshd(8), "AUTHORIZED_KEYS FILE FORMAT"), for the client and the API. sshd skips
//! a line that it cannot use, so a damaged key would show only as a failed login.

use ssh_key::PublicKey;

/// Beginnings of the names of key types.
const TYPES: [&str; 3] = ["ssh-", "ecdsa-", "sk-"];
/// OpenSSH refuses smaller RSA keys.
const RSA_BITS_MIN: u32 = 1_024;

/// Returns the line with spaces in place of tabs between its fields, or why sshd could not use it. Options before the key
/// are not checked.
pub fn checked(line: &str) -> Result<String, String> {
    if let Some(problem) = other_format(line) {
        return Err(problem.to_owned());
    }
    let (first, rest) = field(line.trim());
    let is_type = |word: &str| TYPES.iter().any(|prefix| word.starts_with(prefix));
    let (options, (kind, rest)) = if is_type(first) { ("", (first, rest)) } else { (first, field(rest)) };
    let (data, comment) = field(rest);
    if [first, kind, data].iter().any(|field| !field.contains('"') && field.contains('\u{a0}')) {
        return Err("has a non-breaking space; replace it by a normal one".to_owned());
    }
    if !is_type(kind) {
        return Err("is not a public key, such as \"ssh-ed25519 AAAA… name\"".to_owned());
    }
    // The library also reads a certificate under the type of its key.
    let key = PublicKey::from_openssh(&format!("{kind} {data}")).ok().filter(|key| !key.key_data().is_certificate());
    let key = key.ok_or("is cut off, damaged or of another type than it says; copy the whole line of the .pub file")?;
    if key.key_data().rsa().is_some_and(|rsa| rsa.key_size() < RSA_BITS_MIN) {
        return Err(format!("is an RSA key of fewer than {RSA_BITS_MIN} bits; `ssh-keygen` creates a new one"));
    }
    if !line.contains('\t') {
        return Ok(line.trim().to_owned());
    }
    Ok(format!("{options} {kind} {data} {}", comment.replace('\t', " ")).trim().to_owned())
}

/// Names a key file that is not in the format of `authorized_keys`, with the way to one that is.
pub fn other_format(text: &str) -> Option<&'static str> {
    if text.contains("PuTTY-User-Key-File") {
        Some("is a private key of PuTTY; `puttygen FILE -L` prints the public one for OpenSSH")
    } else if text.contains("PRIVATE KEY-") || text.contains("PRIVATE KEY -") {
        Some("is a private key; give the public one, whose name ends in .pub")
    } else if text.contains("BEGIN SSH2 PUBLIC KEY") {
        Some("is in the format of RFC 4716, as PuTTY saves it; `ssh-keygen -i -f FILE` converts it")
    } else if text.contains("BEGIN PUBLIC KEY") {
        Some("is in PEM; `ssh-keygen -i -m PKCS8 -f FILE` converts it")
    } else {
        None
    }
}

/// Splits off the first field, which ends at a space or tab outside of quotes.
fn field(text: &str) -> (&str, &str) {
    let (mut is_quoted, mut before) = (false, ' ');
    let ends = |letter: char| {
        is_quoted ^= letter == '"' && before != '\\';
        before = letter;
        !is_quoted && matches!(letter, ' ' | '\t')
    };
    let (first, rest) = text.split_once(ends).unwrap_or((text, ""));
    (first, rest.trim_start_matches([' ', '\t']))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ED25519: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIC9XJ1XqKgrjJ8v6OLOGYczBYGcZ+3GNReEN0bhlTzeQ";
    const ECDSA: &str = "ecdsa-sha2-nistp256 AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBKLYUBKIlXUCP0ycRg\
        FSEbt2tkzi5KSfSD2YZNG8ns2hP5dT6v3+ESFSSiOmo6nH+6nrVNwu9q7R1PNoInsn9NA=";
    const CERTIFICATE: &str = "ssh-ed25519 \
        AAAAIHNzaC1lZDI1NTE5LWNlcnQtdjAxQG9wZW5zc2guY29tAAAAIKUvypW4Se68f2npqs+bnczUOSKFmv9VHvN8B3/yh1Qe\
        AAAAIBEe71HRMIb6NzT3nWfSRdfWl9rfkyERojW+YAqLPS6bAAAAAAAAAAAAAAABAAAAAXgAAAAAAAAAAAAAAAD/////////\
        /wAAAAAAAACCAAAAFXBlcm1pdC1YMTEtZm9yd2FyZGluZwAAAAAAAAAXcGVybWl0LWFnZW50LWZvcndhcmRpbmcAAAAAAAAA\
        FnBlcm1pdC1wb3J0LWZvcndhcmRpbmcAAAAAAAAACnBlcm1pdC1wdHkAAAAAAAAADnBlcm1pdC11c2VyLXJjAAAAAAAAAAAA\
        AAAzAAAAC3NzaC1lZDI1NTE5AAAAIBEe71HRMIb6NzT3nWfSRdfWl9rfkyERojW+YAqLPS6bAAAAUwAAAAtzc2gtZWQyNTUx\
        OQAAAEB2ujcQCrrJYQEkHsjEjzTQfBJSrZo5rDs+AibUpfPLuEabK2VOjxoQ0EJrUVlCC7iiIIS9rLx04jPwcAQV/6cB";
    const RSA: &str = "ssh-rsa AAAAB3NzaC1yc2EAAAADAQABAAAAgQCxzJ7u1XwuJie6AGU3ffdSYD5unbLZBlq7Cpfi25538ksWyhvUEJ\
        PYK1cy2j2j+gMKsLTSVt4dmNpLGTjScJXTRqFGUM0b7FEWOHr8jiRPX2WF+RIGuGj3vUlmTrLlCgoh9ADDY1Rjm/3Z\
        81gQfy98at4LOavSi/8yzKe7h79NyQ==";

    #[test]
    fn usable_keys_pass_with_options_comments_and_tabs() {
        let restricted = format!(r#"no-pty,command="echo \"ssh-a b\"" {RSA}  my laptop"#);
        for line in [ED25519, ECDSA, RSA, &restricted] {
            assert_eq!(checked(line).as_deref(), Ok(line));
        }
        assert_eq!(checked(&format!("{ED25519} me").replace(' ', "\t")), Ok(format!("{ED25519} me")));
    }

    #[test]
    fn keys_that_sshd_would_skip_are_refused_with_the_reason() {
        for (line, says) in [
            (&RSA[..RSA.len() - 8], "cut off"),
            ("ssh-ed25519 AAAA… you", "cut off"),
            ("ssh-ed25519", "cut off"),
            (&ED25519.replace("ssh-ed25519", "ssh-rsa"), "another type"),
            (CERTIFICATE, "another type"),
            (&ED25519.replace(' ', "\u{a0}"), "non-breaking"),
            (&ED25519["ssh-ed25519 ".len()..], "not a public key"),
            ("ssh-rsa AAAAB3NzaC1yc2EAAAABAwAAAAF/", "1024 bits"),
            ("---- BEGIN SSH2 PUBLIC KEY ----", "ssh-keygen -i"),
            ("PuTTY-User-Key-File-3: ssh-ed25519", "puttygen"),
        ] {
            assert!(checked(line).is_err_and(|error| error.contains(says)), "{line}: {:?}", checked(line));
        }
    }
}
