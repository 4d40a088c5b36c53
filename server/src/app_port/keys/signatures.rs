//! Lets `jsonwebtoken` verify signatures with the `ring` crate, which the binary already includes for TLS.

use std::sync::Once;

use jsonwebtoken::{
    Algorithm, DecodingKey,
    crypto::{CryptoProvider, JwtVerifier, KeyUtils},
    errors::{Error, ErrorKind},
    signature::{Error as BadSignature, Verifier},
};
use ring::{hmac, signature};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: |algorithm, key| verifier(*algorithm, key),
    // Only JSON web keys need these functions, and the gateway reads none.
    key_utils: KeyUtils::new_unimplemented(),
};

pub(super) fn install_provider() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        PROVIDER
            .install_default()
            .expect("nothing else installs a provider");
    });
}

struct RingVerifier(Algorithm, Vec<u8>);

fn verifier(algorithm: Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>, Error> {
    if algorithm.family() != key.family() {
        return Err(ErrorKind::InvalidAlgorithm.into());
    }
    Ok(Box::new(RingVerifier(
        algorithm,
        key.try_get_as_bytes()?.to_vec(),
    )))
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signed: &Vec<u8>) -> Result<(), BadSignature> {
        let Self(algorithm, key) = self;
        let by_secret = |hash| hmac::verify(&hmac::Key::new(hash, key), message, signed);
        let by_public_key = |scheme: &'static dyn signature::VerificationAlgorithm| {
            signature::UnparsedPublicKey::new(scheme, key).verify(message, signed)
        };
        let verified = match algorithm {
            Algorithm::HS256 => by_secret(hmac::HMAC_SHA256),
            Algorithm::HS384 => by_secret(hmac::HMAC_SHA384),
            Algorithm::HS512 => by_secret(hmac::HMAC_SHA512),
            Algorithm::RS256 => by_public_key(&signature::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => by_public_key(&signature::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => by_public_key(&signature::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::ES256 => by_public_key(&signature::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => by_public_key(&signature::ECDSA_P384_SHA384_FIXED),
            Algorithm::EdDSA => by_public_key(&signature::ED25519),
            _ => Err(ring::error::Unspecified),
        };
        verified.map_err(|_| BadSignature::new())
    }
}
