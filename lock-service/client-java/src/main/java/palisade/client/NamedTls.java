package palisade.client;

import java.net.http.HttpClient;
import java.security.SecureRandom;
import java.util.List;
import javax.net.ssl.KeyManager;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLContextSpi;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLServerSocketFactory;
import javax.net.ssl.SSLSessionContext;
import javax.net.ssl.SSLSocketFactory;
import javax.net.ssl.TrustManager;

/** TLS that checks the server's certificate against a given host name, although the URL has only an IP address. */
final class NamedTls extends SSLContextSpi {
    private final SSLContext context;
    private final String name;

    private NamedTls(SSLContext context, String name) {
        this.context = context;
        this.name = name;
    }

    static void configure(HttpClient.Builder client, SSLContext context, SSLParameters parameters, String name) {
        try {
            parameters.setServerNames(List.of(new SNIHostName(name.replaceAll("\\.$", ""))));
        } catch (IllegalArgumentException notAllowedInTls) {
            // The server does not learn the name. Its certificate is checked all the same.
        }
        SSLContext named = new SSLContext(new NamedTls(context, name), context.getProvider(), context.getProtocol()) {};
        client.sslParameters(parameters).sslContext(named);
    }

    @Override
    protected SSLEngine engineCreateSSLEngine(String address, int port) {
        return context.createSSLEngine(name, port);
    }

    @Override
    protected SSLEngine engineCreateSSLEngine() {
        return context.createSSLEngine(name, -1);
    }

    @Override
    protected void engineInit(KeyManager[] keys, TrustManager[] trust, SecureRandom random) {
        throw new UnsupportedOperationException("the context is initialized already");
    }

    @Override
    protected SSLSocketFactory engineGetSocketFactory() {
        return context.getSocketFactory();
    }

    @Override
    protected SSLServerSocketFactory engineGetServerSocketFactory() {
        return context.getServerSocketFactory();
    }

    @Override
    protected SSLSessionContext engineGetServerSessionContext() {
        return context.getServerSessionContext();
    }

    @Override
    protected SSLSessionContext engineGetClientSessionContext() {
        return context.getClientSessionContext();
    }
}
