//! The part that all verifiers of certificates have in common. rustls gives these methods no defaults.

/// Defines the methods of a `ServerCertVerifier` or `ClientCertVerifier` that verify the signature of a handshake, with
/// the algorithms of [`provider`](crate::identity::tls::provider).
#[doc(hidden)]
#[macro_export]
macro_rules! verify_handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &::rustls::pki_types::CertificateDer<'_>,
            signature: &::rustls::DigitallySignedStruct,
        ) -> Result<::rustls::client::danger::HandshakeSignatureValid, ::rustls::Error> {
            let algorithms = $crate::identity::tls::provider().signature_verification_algorithms;
            ::rustls::crypto::verify_tls12_signature(message, certificate, signature, &algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &::rustls::pki_types::CertificateDer<'_>,
            signature: &::rustls::DigitallySignedStruct,
        ) -> Result<::rustls::client::danger::HandshakeSignatureValid, ::rustls::Error> {
            let algorithms = $crate::identity::tls::provider().signature_verification_algorithms;
            ::rustls::crypto::verify_tls13_signature(message, certificate, signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<::rustls::SignatureScheme> {
            $crate::identity::tls::provider().signature_verification_algorithms.supported_schemes()
        }
    };
}
