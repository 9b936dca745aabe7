import palisade.client.*;

class ObserveLocks {
    public static void main(String[] endpoints) throws InterruptedException {
        try (var client = PalisadeClient.builder(endpoints).observer(ObserveLocks::measure).build();
                var lock = client.lock("invoices").acquire()) {
            System.out.println("working with fencing token " + lock.token());
        }
    }

    /** A real program would update its metrics here. */
    static void measure(Observation seen) {
        System.out.println(seen.kind() + " " + seen.locks() + " after " + seen.duration().toMillis() + " ms");
    }
}
