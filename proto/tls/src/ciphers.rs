//! The order of ciphers. Without AES instructions, as in many virtual machines and small boards, ChaCha20 is several
//! times faster than AES, so either end of a connection that lacks them chooses it.

use std::sync::Arc;

use rustls::NamedGroup;
use rustls::crypto::{CryptoProvider, ring};

#[cfg(any(target_arch = "x86", target_arch = "x86_64"))]
pub(crate) fn has_aes() -> bool {
    std::arch::is_x86_feature_detected!("aes") && std::arch::is_x86_feature_detected!("pclmulqdq")
}

#[cfg(target_arch = "aarch64")]
pub(crate) fn has_aes() -> bool {
    std::arch::is_aarch64_feature_detected!("aes")
}

#[cfg(not(any(target_arch = "x86", target_arch = "x86_64", target_arch = "aarch64")))]
pub(crate) fn has_aes() -> bool {
    false
}

/// Returns all ciphers and key exchanges, the fastest first.
pub(crate) fn provider(has_aes: bool) -> Arc<CryptoProvider> {
    use ring::cipher_suite::*;
    let chacha = [
        TLS13_CHACHA20_POLY1305_SHA256,
        TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ];
    #[expect(deprecated, reason = "see rustls in Cargo.toml")]
    let mut provider = ring::default_provider();
    provider.cipher_suites.sort_by_key(|suite| chacha.contains(suite) == has_aes);
    // rustls prefers P-384, with which a handshake takes several times as long. Nodes that reconnect together would
    // then lose their leases.
    provider.kx_groups.sort_by_key(|group| group.name() != NamedGroup::X25519);
    Arc::new(provider)
}

#[cfg(test)]
mod tests {
    use rustls::CipherSuite::{TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256};

    use super::*;

    #[test]
    fn chacha_comes_first_without_aes_instructions_and_no_cipher_is_dropped() {
        let [with, without] = [true, false].map(|has_aes| provider(has_aes).cipher_suites.clone());
        assert_eq!([with[0].suite(), without[0].suite()], [TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256]);
        assert_eq!([with.len(), without.len()], [ring::ALL_CIPHER_SUITES.len(); 2]);
    }
}
