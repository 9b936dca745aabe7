package palisade.client;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.cert.Certificate;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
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
    /** Handshakes wait for a read of the file until it is this many milliseconds old. */
    private static final long PATIENCE = 250;

    private final Path file;
    private final KeyManager[] keys;
    private final Threads threads;
    private final Executor readers;
    private volatile List<Certificate> authorities;
    private volatile X509ExtendedTrustManager current;
    private volatile SSLContext context;
    /** When the newest read began. The latch opens when that read ends. */
    private volatile long beganAt;
    private CountDownLatch done = new CountDownLatch(0);

    ReloadingTrust(Path file, List<Certificate> authorities, KeyManager[] keys, Threads threads)
            throws GeneralSecurityException, IOException {
        this.file = file;
        this.keys = keys;
        this.threads = threads;
        readers = threads.withOwnSpare("palisade-spare-ca");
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

    /**
     * Lets another thread read the file, because a request's deadline cannot abort a read that hangs. If the read is late,
     * this throws no {@code CertificateException}, which would end the call's retries.
     */
    private void reload() {
        try {
            if (beginRead().await(beganAt + PATIENCE - BootClock.now(), TimeUnit.MILLISECONDS)) {
                return;
            }
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
        }
        throw new UncheckedIOException(new IOException("its certificate is not accepted, and the CA file is not read again in time"));
    }

    /** At most one read runs at a time. */
    private synchronized CountDownLatch beginRead() {
        if (done.getCount() == 0) {
            CountDownLatch latch = new CountDownLatch(1);
            readers.execute(() -> read(latch));
            beganAt = BootClock.now();
            done = latch;
        }
        return done;
    }

    /** Reads the file again, unless it is a pipe. If the file is unusable, the previous CAs stay. */
    private void read(CountDownLatch latch) {
        try {
            if (Files.isRegularFile(file) || Files.notExists(file)) {
                List<Certificate> found = Trust.read("ca", file, null);
                if (!found.equals(authorities)) {
                    trust(found);
                }
            }
        } catch (IOException | GeneralSecurityException | RuntimeException error) {
            threads.warn("the CA file cannot be read again: " + error.getMessage());
        } finally {
            latch.countDown();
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
