package palisade.client;

/**
 * Why a node did not serve a request.
 *
 * @param node the node's URL, or null if the failure is not about one node
 * @param isRejected whether an access token or a certificate was rejected
 */
record FailedAttempt(String node, String reason, boolean isRejected) {
    static boolean rejectsCredential(String code) {
        return "unauthenticated".equals(code) || "forbidden".equals(code);
    }

    @Override
    public String toString() {
        return node == null ? reason : node + ": " + reason;
    }
}
