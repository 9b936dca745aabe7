package palisade.client;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.cert.Certificate;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.util.List;
import javax.net.ssl.X509TrustManager;

/**
 * Trusts the CAs in a file, and reads the file again if they reject a certificate. The JDK itself checks the host name,
 * because this is not an {@code X509ExtendedTrustManager}.
 */
final class ReloadingTrust implements X509TrustManager {
    private static final System.Logger LOG = System.getLogger("palisade.client");

    private final Path file;
    private volatile X509TrustManager current;

    ReloadingTrust(Path file, List<Certificate> authorities) throws GeneralSecurityException, IOException {
        this.file = file;
        current = (X509TrustManager) Trust.managers(authorities)[0];
    }

    @Override
    public void checkServerTrusted(X509Certificate[] chain, String type) throws CertificateException {
        try {
            current.checkServerTrusted(chain, type);
        } catch (CertificateException rejected) {
            reload();
            current.checkServerTrusted(chain, type);
        }
    }

    /** Reads the file again, unless it is a pipe. If the file is unusable, the previous CAs stay. */
    private synchronized void reload() {
        try {
            if (Files.isRegularFile(file) || Files.notExists(file)) {
                current = (X509TrustManager) Trust.managers(Trust.read("ca", file, null))[0];
            }
        } catch (IOException | GeneralSecurityException | RuntimeException error) {
            LOG.log(System.Logger.Level.WARNING, "the CA file cannot be read again: " + error.getMessage());
        }
    }

    @Override
    public void checkClientTrusted(X509Certificate[] chain, String type) throws CertificateException {
        current.checkClientTrusted(chain, type);
    }

    @Override
    public X509Certificate[] getAcceptedIssuers() {
        return current.getAcceptedIssuers();
    }
}
