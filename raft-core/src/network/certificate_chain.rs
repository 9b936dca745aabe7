//! Finds the period in which a certificate, or a chain of certificates, is valid. All times are Unix times.

use std::ops::Range;
use std::time::Duration;

use raft_core_shared::certificates::crypto_provider;
use rustls::pki_types::CertificateDer;
use x509_cert::der::asn1::BitStringRef;
use x509_cert::der::{AnyRef, Decode, Encode};
use x509_cert::time::Validity;

/// Returns the period in which a DER certificate is valid. `None` if the certificate is malformed.
pub fn certificate_validity(certificate: &[u8]) -> Option<Range<Duration>> {
    Some(Fields::decode(certificate)?.validity)
}

/// Returns the period in which the first certificate and all its issuers among the others are valid. Certificates that
/// are not part of its chain are ignored. `None` if the first certificate is missing or malformed.
pub fn chain_validity(
    certificates: &[CertificateDer<'_>],
    now: Duration,
) -> Option<Range<Duration>> {
    let (own, others) = certificates.split_first()?;
    let mut current = Fields::decode(own)?;
    let mut others = Vec::from_iter(others.iter().filter_map(|it| Fields::decode(it)));
    let mut validity = current.validity.clone();
    while !current.is_issued_by(&current) {
        // A renewed or cross-signed CA has several certificates, and one valid certificate is enough.
        let issuers = others.extract_if(.., |it| current.is_issued_by(it));
        let Some(issuer) = issuers.max_by_key(|it| (it.validity.contains(&now), it.validity.end))
        else {
            break;
        };
        validity = validity.start.max(issuer.validity.start)..validity.end.min(issuer.validity.end);
        current = issuer;
    }
    Some(validity)
}

/// The parts of a certificate that link it to its issuer (RFC 5280, section 4.1).
struct Fields<'a> {
    signed_part: Vec<u8>,
    signature: BitStringRef<'a>,
    issuer: AnyRef<'a>,
    validity: Range<Duration>,
    subject: AnyRef<'a>,
    public_key: BitStringRef<'a>,
}

impl<'a> Fields<'a> {
    /// Skips the other fields. The full parser rejects some that rustls accepts, such as an extension named by a UUID.
    fn decode(certificate: &'a [u8]) -> Option<Self> {
        let [signed_part, _algorithm, signature] =
            Vec::<AnyRef>::from_der(certificate).ok()?.try_into().ok()?;
        let fields: Vec<AnyRef> = signed_part.decode_as().ok()?;
        // The version is optional, so the fields have no fixed position.
        fields.windows(4).find_map(|fields| {
            let [issuer, validity, subject, key] = fields.try_into().ok()?;
            let validity: Validity = AnyRef::decode_as(validity).ok()?;
            let [_algorithm, public_key] = key.decode_as::<Vec<AnyRef>>().ok()?.try_into().ok()?;
            Some(Self {
                signed_part: signed_part.to_der().ok()?,
                signature: signature.decode_as().ok()?,
                issuer,
                validity: validity.not_before.to_unix_duration()
                    ..validity.not_after.to_unix_duration(),
                subject,
                public_key: public_key.decode_as().ok()?,
            })
        })
    }

    /// Checks the signature too, because a CA and its replacement often have the same name.
    fn is_issued_by(&self, ca: &Self) -> bool {
        let (key, signature) = (ca.public_key.raw_bytes(), self.signature.raw_bytes());
        let algorithms = crypto_provider().signature_verification_algorithms.all;
        self.issuer == ca.subject
            && algorithms.iter().any(|it| {
                it.verify_signature(key, &self.signed_part, signature)
                    .is_ok()
            })
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CustomExtension, IsCa, Issuer, KeyPair, date_time_ymd,
    };

    use super::*;

    /// Returns a certificate that is valid from the first day of one year to the first day of another.
    fn certificate(years: Range<i32>, change: fn(&mut CertificateParams)) -> Vec<u8> {
        let mut params = CertificateParams::new(["a".to_owned()]).unwrap();
        params.not_before = date_time_ymd(years.start, 1, 1);
        params.not_after = date_time_ymd(years.end, 1, 1);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().to_vec()
    }

    #[test]
    fn certificate_validity_reads_both_dates() {
        let changes: [fn(&mut CertificateParams); 4] = [
            |_| (),
            |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained),
            // RFC 5280 allows 20 bytes, but rustls accepts more.
            |params| params.serial_number = Some(vec![1; 32].into()),
            |params| {
                params.custom_extensions = vec![CustomExtension::from_oid_content(
                    &[2, 25, u64::MAX],
                    vec![5, 0],
                )]
            },
        ];
        // Dates from 2050 on have another encoding.
        for (years, start, end) in [
            (1970..2001, 0, 978_307_200),
            (2001..2050, 978_307_200, 2_524_608_000),
            (2050..9999, 2_524_608_000, 253_370_764_800),
        ] {
            for change in changes {
                let found = certificate_validity(&certificate(years.clone(), change));
                let expected = Duration::from_secs(start)..Duration::from_secs(end);
                assert_eq!(found, Some(expected), "{years:?}");
            }
        }
    }

    #[test]
    fn certificate_validity_rejects_a_cut_certificate() {
        let whole = certificate(2001..2050, |_| ());
        for length in 0..whole.len() {
            assert_eq!(certificate_validity(&whole[..length]), None, "{length}");
        }
    }

    #[test]
    fn chain_expires_with_the_first_certificate_that_it_needs() {
        let [node, middle, root, stranger] = [(); 4].map(|()| KeyPair::generate().unwrap());
        let year =
            |year| Duration::from_secs(date_time_ymd(year, 1, 1).unix_timestamp().unsigned_abs());
        // All certificates have the same name.
        let issue = |key: &KeyPair, ca: &KeyPair, years: Range<i32>| {
            let mut params = CertificateParams::default();
            params.not_before = date_time_ymd(years.start, 1, 1);
            params.not_after = date_time_ymd(years.end, 1, 1);
            let issuer = Issuer::new(CertificateParams::default(), ca);
            params.signed_by(key, &issuer).unwrap().der().clone()
        };
        let own = issue(&node, &middle, 2020..2040);
        let intermediate = |years| issue(&middle, &root, years);
        let root_until = |end| issue(&root, &root, 2000..end);
        let unrelated_until = |end| issue(&stranger, &stranger, 2000..end);
        let cross_signed = issue(&root, &stranger, 2000..2021);
        for (what, others, years) in [
            ("no issuer", vec![], 2020..2040),
            (
                "an intermediate",
                vec![intermediate(2021..2035)],
                2021..2035,
            ),
            (
                "an expired intermediate",
                vec![intermediate(2000..2025)],
                2020..2025,
            ),
            (
                "a root",
                vec![root_until(2033), intermediate(2000..2035)],
                2020..2033,
            ),
            (
                "an old CA",
                vec![unrelated_until(2021), intermediate(2000..2050)],
                2020..2040,
            ),
            (
                "a new CA",
                vec![unrelated_until(2060), intermediate(2000..2035)],
                2020..2035,
            ),
            (
                "a renewal",
                vec![intermediate(2000..2036), intermediate(2000..2031)],
                2020..2036,
            ),
            (
                "a future renewal",
                vec![intermediate(2000..2035), intermediate(2034..2050)],
                2020..2035,
            ),
            (
                "a cross-signature",
                vec![intermediate(2000..2050), cross_signed, root_until(2050)],
                2020..2040,
            ),
        ] {
            let found = chain_validity(&[vec![own.clone()], others].concat(), year(2030));
            assert_eq!(found, Some(year(years.start)..year(years.end)), "{what}");
        }
    }
}
