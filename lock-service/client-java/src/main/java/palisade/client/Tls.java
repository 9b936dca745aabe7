package palisade.client;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.security.GeneralSecurityException;
import java.security.cert.Certificate;
import java.util.List;
import javax.net.ssl.KeyManager;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManager;

/** The TLS settings of a client. Two are equal if they have equal {@code source}s. */
record Tls(SSLContext context, Object source) {
    static Tls of(PalisadeClient.Builder options, Settings settings) {
        if (options.key != null && options.certificate == null) {
            throw new IllegalArgumentException("key(...) needs certificate(...)");
        }
        try {
            if (options.sslContext != null || settings.ca() == null && options.certificate == null) {
                SSLContext given = options.sslContext != null ? options.sslContext : SSLContext.getDefault();
                return new Tls(given, given);
            }
            List<Certificate> authorities = settings.ca() == null
                    ? List.of() : Trust.read("ca", settings.ca(), settings.pem());
            List<Certificate> chain =
                    options.certificate == null ? List.of() : Trust.read("certificate", options.certificate, null);
            Path key = options.key != null ? options.key : options.certificate;
            SSLContext context = SSLContext.getInstance("TLS");
            KeyManager[] own = chain.isEmpty() ? null : ClientKey.managers(chain, key);
            if (settings.ca() != null && settings.pem() == null) {
                context.init(own, new TrustManager[] {new ReloadingTrust(settings.ca(), authorities)}, null);
                // An older context may have read other CAs from this file in the meantime.
                FileTime version = Files.getLastModifiedTime(settings.ca());
                return new Tls(context, List.of(authorities, chain, settings.ca(), version));
            }
            context.init(own, authorities.isEmpty() ? null : Trust.managers(authorities), null);
            return new Tls(context, List.of(authorities, chain));
        } catch (IOException error) {
            throw new UncheckedIOException("cannot set up TLS", error);
        } catch (GeneralSecurityException error) {
            throw new IllegalArgumentException("cannot set up TLS: " + error.getMessage(), error);
        }
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Tls tls && source.equals(tls.source);
    }

    @Override
    public int hashCode() {
        return source.hashCode();
    }
}
