//! Verifies the certificates of other nodes by what this node's identity trusts at the time of the handshake.
//!
//! Invariant: a certificate counts only if a trusted CA has signed it directly. So its issuer's name, by which the
//! servers tell the old CA from the new one, cannot be forged with an intermediate certificate.

use std::fmt::Debug;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::{Peer, ReloadingIdentity, tls};

/// Which certificates of the trusted CAs a connection accepts.
#[derive(Debug, Clone)]
pub enum Admission {
    /// Those that are valid now, unless their machine was removed. Of an ending CA, only those on record.
    Present,
    /// Also those of an ending CA that are not on record. For connections to the servers, which have the records.
    AlsoUnrecorded,
    /// Also those of removed machines. For the servers, which decide by the replicated state and answer with a reason.
    AlsoRemoved,
    /// Like [`Admission::Present`], but the dates do not count for known keys.
    AlsoKnown(Arc<dyn KnownKeys>),
}

/// The keys that a program has seen in valid certificates.
pub trait KnownKeys: Debug + Send + Sync {
    fn knows(&self, peer: &Peer) -> bool;
}

#[derive(Debug)]
pub(super) struct Verifier {
    identity: Arc<ReloadingIdentity>,
    admission: Admission,
    names: NamesOfCas,
}

/// rustls borrows the names from the verifier, so former lists cannot be freed. Each change of the CAs appends one.
#[derive(Debug)]
struct NamesOfCas {
    names: Vec<DistinguishedName>,
    later: OnceLock<Box<NamesOfCas>>,
}

impl Verifier {
    pub fn new(identity: Arc<ReloadingIdentity>, admission: Admission) -> Arc<Self> {
        let names = NamesOfCas { names: identity.current().roots().subjects(), later: OnceLock::new() };
        Arc::new(Self { identity, admission, names })
    }

    fn names_of_cas(&self) -> &[DistinguishedName] {
        let mut newest = &self.names;
        while let Some(later) = newest.later.get() {
            newest = later;
        }
        let names = self.identity.current().roots().subjects();
        if names.iter().map(AsRef::<[u8]>::as_ref).eq(newest.names.iter().map(AsRef::<[u8]>::as_ref)) {
            return &newest.names;
        }
        &newest.later.get_or_init(|| Box::new(NamesOfCas { names, later: OnceLock::new() })).names
    }

    /// Refuses a removed machine. For any other, returns the time at which its certificate has to be valid.
    fn admit(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Result<UnixTime, rustls::Error> {
        let Ok(peer) = Peer::from_certificate(certificate) else { return Ok(now) };
        match &self.admission {
            Admission::AlsoRemoved => Ok(now),
            Admission::AlsoUnrecorded if !self.identity.knows_as_removed(&peer) => Ok(now),
            _ if self.identity.refuses(&peer) => Err(CertificateError::Revoked.into()),
            Admission::AlsoKnown(keys) if keys.knows(&peer) => {
                let issued_s = u64::try_from(peer.issued().as_second()).unwrap_or(0);
                Ok(UnixTime::since_unix_epoch(Duration::from_secs(issued_s)))
            }
            Admission::Present | Admission::AlsoUnrecorded | Admission::AlsoKnown(_) => Ok(now),
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let time = self.admit(end_entity, now)?;
        let builder = WebPkiServerVerifier::builder_with_provider(self.identity.current().roots(), tls::provider());
        let verifier = builder.build().map_err(|error| rustls::Error::General(error.to_string()))?;
        verifier.verify_server_cert(end_entity, &[], server_name, ocsp_response, time)
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        Some(self.names_of_cas())
    }

    crate::verify_handshake_signatures!();
}

impl ClientCertVerifier for Verifier {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let time = self.admit(end_entity, now)?;
        let builder = WebPkiClientVerifier::builder_with_provider(self.identity.current().roots(), tls::provider());
        let verifier = builder.build().map_err(|error| rustls::Error::General(error.to_string()))?;
        verifier.verify_client_cert(end_entity, &[], time)
    }

    /// Clients without a certificate authenticate by password or token.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.names_of_cas()
    }

    crate::verify_handshake_signatures!();
}
