//! Devices that sign cheaply. Real devices have processors of their own, but the load generator takes its time from the
//! servers, and the client's deterministic P-256 signature costs several times as much as a server's check of it.

use std::sync::Arc;

use kindred_client::{Device, KeyType};
use kindred_core::id::{ClusterId, Signature};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};

/// As [`Device::with_key_type`], but P-256 signatures are randomized, like those of a phone or a browser.
pub(crate) fn from_seed(key_type: KeyType, seed: &[u8; 32], cluster: ClusterId) -> Device {
    let device = Device::with_key_type(key_type, seed, cluster);
    let Some(pair) = key_pair(&device, seed) else { return device };
    device.with_signer(Arc::new(move |message| {
        Signature::from_slice(pair.sign(&SystemRandom::new(), message).ok()?.as_ref())
    }))
}

fn key_pair(device: &Device, seed: &[u8; 32]) -> Option<EcdsaKeyPair> {
    let point = device.key().uncompressed()?;
    EcdsaKeyPair::from_private_key_and_public_key(&ECDSA_P256_SHA256_FIXED_SIGNING, seed, &point, &SystemRandom::new())
        .ok()
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use kindred_core::crypto::signatures::verify;
    use kindred_core::id::{RequestId, TicketId};

    use super::*;

    #[test]
    fn signatures_are_valid_and_those_of_p256_are_randomized() {
        for key_type in KeyType::ALL {
            let device = from_seed(key_type, &[7; 32], ClusterId([1; ClusterId::LEN]));
            let proof = device.sign_dpop(&kindred_client::env::real(), "POST", "https://chat.example/", "token", None);
            let (signed, signature) = proof.rsplit_once('.').unwrap();
            let signature = Signature::from_slice(&URL_SAFE_NO_PAD.decode(signature).unwrap()).unwrap();
            assert!(verify(&device.key(), signed.as_bytes(), &signature), "{key_type}");
            let sign = || device.sign_watch(RequestId([2; RequestId::LEN]), &TicketId([3; TicketId::LEN])).signature;
            assert_eq!(sign() == sign(), key_type == KeyType::Ed25519);
        }
    }
}
