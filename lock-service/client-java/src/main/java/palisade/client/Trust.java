package palisade.client;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;

/** Reads certificates, and sets up TLS so that it trusts only the certificate authorities in a file. */
final class Trust {
    private Trust() {}

    /** Returns the certificates in the file of this option. If {@code content} is null, reads it from the file. */
    static List<Certificate> read(String option, Path file, byte[] content) {
        try {
            return certificates(content == null ? TextFile.read(file) : content);
        } catch (IOException error) {
            throw new UncheckedIOException("cannot read the " + option + " file " + file, error);
        } catch (GeneralSecurityException | IllegalArgumentException error) {
            throw new IllegalArgumentException(
                    "the " + option + " file " + file + " has no certificates in PEM format, or a corrupt one", error);
        }
    }

    static TrustManager[] managers(List<Certificate> authorities) throws GeneralSecurityException, IOException {
        KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        for (Certificate authority : authorities) {
            store.setCertificateEntry("ca" + store.size(), authority);
        }
        TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(store);
        return trust.getTrustManagers();
    }

    /** Returns the text of a PEM file. Its line breaks may be missing or written as {@code \n}, as in variables. */
    static String pemText(byte[] content) {
        // Keep only ASCII bytes, because comments can have any encoding, and the whole file can be UTF-16.
        String ascii = new String(content, StandardCharsets.ISO_8859_1).replaceAll("[^\\x01-\\x7f]", "");
        ascii = ascii.replace("\\r", "").replace("\\n", "\n");
        // Skip certificates that are commented out. If all line breaks were lost, a comment does not reach to the end.
        return ascii.strip().lines().count() > 1 ? ascii.replaceAll("(?m)^[ \\t]*(#|;|//).*-----BEGIN.*", "") : ascii;
    }

    /** Parses DER or PEM. */
    static List<Certificate> certificates(byte[] content) throws GeneralSecurityException {
        String ascii = pemText(content);
        // The binary format, DER, begins with this byte. In a text, the byte is the digit 0.
        if (content.length > 0 && content[0] == 0x30 && !ascii.contains("-----BEGIN")) {
            return List.of(certificate(content));
        }
        String[] parts = ascii.split("-----BEGIN CERTIFICATE-----", -1);
        if (parts.length == 1) {
            throw new IllegalArgumentException("it does not say BEGIN CERTIFICATE");
        }
        List<Certificate> certificates = new ArrayList<>();
        for (String part : List.of(parts).subList(1, parts.length)) {
            String encoded = part.split("-----END CERTIFICATE-----", 2)[0].replaceAll("\\s", "");
            certificates.add(certificate(Base64.getDecoder().decode(encoded)));
        }
        return certificates;
    }

    private static Certificate certificate(byte[] der) throws GeneralSecurityException {
        return CertificateFactory.getInstance("X.509").generateCertificate(new ByteArrayInputStream(der));
    }
}
