package palisade.client;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.util.ArrayList;
import java.util.List;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;

/** Reads certificates, and sets up TLS so that it trusts only the certificate authorities in a file. */
final class Trust {
    private static final String MARKER = "-----BEGIN CERTIFICATE-----";

    private Trust() {}

    /** Returns the certificates in the file of this option. If {@code content} is null, reads it from the file. */
    static List<Certificate> read(String option, Path file, byte[] content) {
        String source = "the " + option + " file " + file;
        try {
            CertificateFactory parser = CertificateFactory.getInstance("X.509");
            List<Certificate> certificates = new ArrayList<>();
            for (StringBuilder part : split(pemText(content == null ? Files.readAllBytes(file) : content), source)) {
                certificates.add(parser.generateCertificate(new ByteArrayInputStream(part.toString().getBytes(StandardCharsets.UTF_8))));
            }
            return certificates;
        } catch (IOException error) {
            throw new UncheckedIOException("cannot read " + source, error);
        } catch (GeneralSecurityException error) {
            throw new IllegalArgumentException(source + " has a PEM certificate that is corrupt or truncated", error);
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

    /** Decodes a PEM file. Invalid UTF-8 is replaced, because comments may be in any encoding. */
    static String pemText(byte[] content) {
        return TextFile.withoutMark(new String(content, StandardCharsets.UTF_8));
    }

    /**
     * Splits the text before each certificate, because the JDK silently skips one that it does not recognize, and fails
     * at a key. tests/support/inputs/README.md has the rules, which are the same in all languages.
     */
    private static List<StringBuilder> split(String text, String source) {
        if (text.contains("\0")) {
            throw new IllegalArgumentException(source + " has a zero byte, as UTF-16 and DER do; save it as PEM in UTF-8");
        }
        List<StringBuilder> parts = new ArrayList<>();
        String[] lines = text.split("\n");
        for (int index = 0; index < lines.length; index++) {
            for (String line : lines[index].lines().map(String::stripTrailing).toList()) {
                if (line.equals(MARKER)) {
                    parts.add(new StringBuilder(line));
                } else if (resemblesMarker(line)) {
                    throw new IllegalArgumentException(source + " is not valid PEM at line " + (index + 1) + ": " + MARKER
                            + " must stand alone on its line, without indentation, quotes or a byte-order mark");
                } else if (!line.isEmpty() && !parts.isEmpty()) {
                    parts.getLast().append('\n').append(line);
                }
            }
        }
        if (parts.isEmpty()) {
            throw new IllegalArgumentException(source + " has no PEM certificate");
        }
        if (text.split("END CERTIFICATE ?-", -1).length > text.split("BEGIN CERTIFICATE-", -1).length) {
            throw new IllegalArgumentException(source + " has a PEM certificate without an intact BEGIN line");
        }
        return parts;
    }

    /** Whether the line is meant to begin a certificate, and not a certificate request or a comment. */
    private static boolean resemblesMarker(String line) {
        boolean isComment = line.matches("(?s)\\s*(#|;|//).*");
        // Word processors turn hyphens into dashes.
        return !isComment && line.contains("BEGIN ") && line.matches("(?s).*CERTIFICATE\\p{Pd}.*");
    }
}
