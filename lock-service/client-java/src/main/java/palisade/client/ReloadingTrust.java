package palisade.client;

import java.io.IOException;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.cert.Certificate;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.util.List;
import javax.net.ssl.KeyManager;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.TrustManager;
import javax.net.ssl.X509ExtendedTrustManager;

/**
 * Trusts the CAs in a file, and reads the file again if they reject a certificate.
 *
 * <p>Checking the host name is the job of the provider's trust manager, which finds the name in the socket or engine.
 * So every check passes that on.
 */
final class ReloadingTrust extends X509ExtendedTrustManager {
    private static final System.Logger LOG = System.getLogger("palisade.client");

    private final Path file;
    private final KeyManager[] keys;
    private final Threads threads;
    private List<Certificate> authorities;
    private volatile X509ExtendedTrustManager current;
    private volatile SSLContext context;

    ReloadingTrust(Path file, List<Certificate> authorities, KeyManager[] keys, Threads threads)
            throws GeneralSecurityException, IOException {
        this.threads = threads;
        this.file = file;
        this.keys = keys;
        trust(authorities);
    }

    /** The context for new requests. It changes with the CAs, because a resumed TLS session skips all checks. */
    SSLContext context() {
        return context;
    }

    private void trust(List<Certificate> certificates) throws GeneralSecurityException, IOException {
        TrustManager[] managers = Trust.managers(certificates);
        SSLContext next = SSLContext.getInstance("TLS");
        next.init(keys, new TrustManager[] {this}, null);
        current = (X509ExtendedTrustManager) managers[0];
        context = next;
        authorities = certificates;
    }

    @Override
    public void checkServerTrusted(X509Certificate[] chain, String type, SSLEngine engine) throws CertificateException {
        try {
            current.checkServerTrusted(chain, type, engine);
        } catch (CertificateException rejected) {
            reload();
            current.checkServerTrusted(chain, type, engine);
        }
    }

    @Override
    public void checkServerTrusted(X509Certificate[] chain, String type, Socket socket) throws CertificateException {
        try {
            current.checkServerTrusted(chain, type, socket);
        } catch (CertificateException rejected) {
            reload();
            current.checkServerTrusted(chain, type, socket);
        }
    }

    /** Reads the file again, unless it is a pipe. If the file is unusable, the previous CAs stay. */
    private synchronized void reload() {
        try {
            if (Files.isRegularFile(file) || Files.notExists(file)) {
                List<Certificate> found = Trust.read("ca", file, null);
                if (!found.equals(authorities)) {
                    trust(found);
                }
            }
        } catch (IOException | GeneralSecurityException | RuntimeException error) {
            LOG.log(System.Logger.Level.WARNING, "the CA file cannot be read again: " + error.getMessage());
        }
    }

    @Override
    public X509Certificate[] getAcceptedIssuers() {
        return current.getAcceptedIssuers();
    }

    // The client is no server, and accepts no check that lacks the host name.

    @Override
    public void checkServerTrusted(X509Certificate[] chain, String type) throws CertificateException {
        throw unsupported();
    }

    @Override
    public void checkClientTrusted(X509Certificate[] chain, String type) throws CertificateException {
        throw unsupported();
    }

    @Override
    public void checkClientTrusted(X509Certificate[] chain, String type, Socket socket) throws CertificateException {
        throw unsupported();
    }

    @Override
    public void checkClientTrusted(X509Certificate[] chain, String type, SSLEngine engine) throws CertificateException {
        throw unsupported();
    }

    private static CertificateException unsupported() {
        return new CertificateException("the security provider does not allow checking the host name");
    }
}
