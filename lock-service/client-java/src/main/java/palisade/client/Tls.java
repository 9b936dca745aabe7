package palisade.client;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.cert.Certificate;
import java.util.List;
import java.util.function.Supplier;
import javax.net.ssl.KeyManager;
import javax.net.ssl.SSLContext;

/** Turns the TLS options of a client into an {@link SSLContext}. */
final class Tls {
    private Tls() {}

    /** Returns the source of the current context, which changes when the CA file does. */
    static Supplier<SSLContext> contexts(PalisadeClient.Builder options, Settings settings, Threads threads) {
        if (options.key != null && options.certificate == null) {
            throw new IllegalArgumentException("key(...) needs certificate(...)");
        }
        try {
            if (options.sslContext != null || settings.ca() == null && options.certificate == null) {
                SSLContext context = options.sslContext != null ? options.sslContext : SSLContext.getDefault();
                return () -> context;
            }
            List<Certificate> authorities = settings.ca() == null
                    ? List.of() : Trust.read("ca", settings.ca(), settings.pem());
            List<Certificate> chain =
                    options.certificate == null ? List.of() : Trust.read("certificate", options.certificate, null);
            Path key = options.key != null ? options.key : options.certificate;
            KeyManager[] own = chain.isEmpty() ? null : ClientKey.managers(chain, key);
            if (settings.ca() != null && settings.pem() == null) {
                return new ReloadingTrust(settings.ca(), authorities, own, threads)::context;
            }
            SSLContext context = SSLContext.getInstance("TLS");
            context.init(own, authorities.isEmpty() ? null : Trust.managers(authorities), null);
            return () -> context;
        } catch (IOException error) {
            throw new UncheckedIOException("cannot set up TLS", error);
        } catch (GeneralSecurityException error) {
            throw new IllegalArgumentException("cannot set up TLS: " + error.getMessage(), error);
        }
    }
}
