package palisade.client;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.PrivateKey;
import java.security.PublicKey;
import java.security.Signature;
import java.security.cert.Certificate;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;

/** Reads the private key of a client certificate from a PEM file. */
final class ClientKey {
    private static final Pattern PEM = Pattern.compile("(?m)^-----BEGIN (RSA |EC )?PRIVATE KEY-----([\\w+/=\\s]*)-----END");

    private ClientKey() {}

    static KeyManager[] managers(List<Certificate> chain, Path file) throws GeneralSecurityException, IOException {
        char[] noPassword = {};
        KeyStore store = KeyStore.getInstance("JKS");
        store.load(null, null);
        store.setKeyEntry("client", read(file, chain.get(0).getPublicKey()), noPassword,
                chain.toArray(Certificate[]::new));
        KeyManagerFactory factory = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        factory.init(store, noPassword);
        return factory.getKeyManagers();
    }

    private static PrivateKey read(Path file, PublicKey publicKey) {
        Matcher pem;
        try {
            pem = PEM.matcher(Trust.pemText(Files.readAllBytes(file)));
        } catch (IOException error) {
            throw new UncheckedIOException("cannot read the key file " + file, error);
        }
        if (!pem.find()) {
            throw new IllegalArgumentException("key: " + file + " has no private key, or one that needs a password;"
                    + " expected PEM in UTF-8, without indentation or quotes");
        }
        String problem = "key: the private key in " + file + " is corrupt, or does not belong to the certificate";
        try {
            byte[] der = Base64.getMimeDecoder().decode(pem.group(2));
            var encoded = new PKCS8EncodedKeySpec(pem.group(1) == null ? der : toPkcs8(der, publicKey));
            PrivateKey key = KeyFactory.getInstance(publicKey.getAlgorithm()).generatePrivate(encoded);
            if (isPair(key, publicKey)) {
                return key;
            }
        } catch (GeneralSecurityException | IllegalArgumentException error) {
            throw new IllegalArgumentException(problem, error);
        }
        throw new IllegalArgumentException(problem);
    }

    private static boolean isPair(PrivateKey key, PublicKey publicKey) throws GeneralSecurityException {
        Signature signature = Signature.getInstance(switch (key.getAlgorithm()) {
            case "RSA", "RSASSA-PSS" -> "SHA256withRSA";
            case "EC" -> "SHA256withECDSA";
            default -> key.getAlgorithm();
        });
        signature.initSign(key);
        signature.update(publicKey.getEncoded());
        byte[] signed = signature.sign();
        signature.initVerify(publicKey);
        signature.update(publicKey.getEncoded());
        return signature.verify(signed);
    }

    /**
     * Java reads only PKCS #8. That format is a version, the algorithm as the public key names it, and the key in
     * OpenSSL's older format.
     */
    private static byte[] toPkcs8(byte[] key, PublicKey publicKey) {
        byte[] info = publicKey.getEncoded();
        int start = 2 + (info[1] < 0 ? info[1] & 0x7f : 0);
        byte[] algorithm = Arrays.copyOfRange(info, start, start + 2 + info[start + 1]);
        return der(0x30, der(0x02, new byte[] {0}), algorithm, der(0x04, key));
    }

    private static byte[] der(int tag, byte[]... parts) {
        int length = Arrays.stream(parts).mapToInt(part -> part.length).sum();
        ByteArrayOutputStream value = new ByteArrayOutputStream();
        value.write(tag);
        if (length > 0xff) {
            value.write(0x82);
            value.write(length >> 8);
        } else if (length > 0x7f) {
            value.write(0x81);
        }
        value.write(length);
        Arrays.stream(parts).forEach(value::writeBytes);
        return value.toByteArray();
    }
}
