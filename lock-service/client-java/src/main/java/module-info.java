/** The client of Palisade, a distributed lock service. */
module palisade.client {
    exports palisade.client;
}
