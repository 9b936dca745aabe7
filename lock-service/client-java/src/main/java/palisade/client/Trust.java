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
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** Sets up TLS so that it trusts only the certificate authorities in a file. */
final class Trust {
    private Trust() {}

    /**
     * If {@code file} is null, returns Java's default context. {@code content} is the content of the file. If it is
     * null, this method reads the file.
     */
    static SSLContext sslContext(Path file, byte[] content) {
        try {
            if (file == null) {
                return SSLContext.getDefault();
            }
            KeyStore authorities = KeyStore.getInstance(KeyStore.getDefaultType());
            authorities.load(null, null);
            for (Certificate authority : certificates(content == null ? TextFile.read(file) : content)) {
                authorities.setCertificateEntry("ca" + authorities.size(), authority);
            }
            TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            trust.init(authorities);
            SSLContext context = SSLContext.getInstance("TLS");
            context.init(null, trust.getTrustManagers(), null);
            return context;
        } catch (IOException error) {
            throw new UncheckedIOException("cannot read the ca file " + file, error);
        } catch (GeneralSecurityException | IllegalArgumentException error) {
            throw new IllegalArgumentException(
                    "the ca file " + file + " has no certificates in PEM format, or a damaged one", error);
        }
    }

    /**
     * Parses DER or PEM. The line breaks of PEM may be missing or written as {@code \n}, as in environment variables.
     */
    static List<Certificate> certificates(byte[] content) throws GeneralSecurityException {
        // Keep only ASCII bytes, because comments can have any encoding, and the whole file can be UTF-16.
        String ascii = new String(content, StandardCharsets.ISO_8859_1).replaceAll("[^\\x01-\\x7f]", "");
        // The binary format, DER, begins with this byte. In a text, the byte is the digit 0.
        if (content.length > 0 && content[0] == 0x30 && !ascii.contains("-----BEGIN")) {
            return List.of(certificate(content));
        }
        ascii = ascii.replace("\\r", "").replace("\\n", "\n");
        // Skip certificates that are commented out. If all line breaks were lost, a comment does not reach to the end.
        if (ascii.strip().lines().count() > 1) {
            ascii = ascii.replaceAll("(?m)^[ \\t]*(#|;|//).*-----BEGIN.*", "");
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
