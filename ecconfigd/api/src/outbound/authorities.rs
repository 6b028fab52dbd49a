//! Which CAs a request to the outside trusts: the machine's or those of `ca`, and those of `extra_ca`.

use std::path::Path;
use std::sync::Arc;

use ec_daemon::identity::tls;
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls_platform_verifier::Verifier;

use super::SetupError;

/// Returns the text of a PEM file that has at least one certificate, and only valid ones.
pub(super) fn read(file: &Path) -> Result<String, SetupError> {
    let pem = ec_daemon::os::files::read_text(file);
    let pem = pem.map_err(|error| SetupError::File { file: file.to_owned(), error })?;
    only_with(file, &pem)?;
    Ok(pem)
}

/// `extra` is empty, or a result of [`read`].
pub(super) fn tls_config(ca: Option<&Path>, extra: &str) -> Result<ClientConfig, SetupError> {
    match ca {
        Some(file) => only_with(file, &format!("{}\n{extra}", read(file)?)),
        None => Ok(with_machine_authorities(extra)?),
    }
}

fn only_with(file: &Path, pem: &str) -> Result<ClientConfig, SetupError> {
    tls::client_config(pem, None).map_err(|error| SetupError::Authorities { file: file.to_owned(), error })
}

fn with_machine_authorities(extra: &str) -> Result<ClientConfig, rustls::Error> {
    let extra = CertificateDer::pem_slice_iter(extra.as_bytes()).flatten();
    let verifier = Verifier::new_with_extra_roots(extra, tls::provider())?;
    let builder = ClientConfig::builder_with_provider(tls::provider());
    let builder = builder.with_protocol_versions(rustls::ALL_VERSIONS)?;
    let mut config = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}
