/** The client of Palisade, a distributed lock service. */
module palisade.client {
    requires transitive java.net.http;

    exports palisade.client;
    exports palisade.client.testing;
}
