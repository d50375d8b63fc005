import io.kindred.android.*;
import java.io.File;
import java.lang.reflect.Method;
import java.security.*;
import java.security.spec.ECGenParameterSpec;
import java.util.*;
import java.util.concurrent.*;

/** An app without any Kotlin, around the README's Java code. The argument is the URL of a gateway that allows joins. */
public final class JavaMain {
    private static final ExecutorService UI = Executors.newSingleThreadExecutor(work -> {
        Thread thread = new Thread(work, "ui");
        thread.setDaemon(true);
        return thread;
    });

    public static void main(String[] args) throws Exception {
        checkSignatures();
        JavaKindred tablet = Devices.open(args[0], new File("java"), new Keys(), UI);
        Set<Purpose> prompted = ConcurrentHashMap.newKeySet();
        JavaKindred phone = new JavaKindred.Builder(args[0], new Keys(), new DeviceDescription("phone", "1.0"))
            .storage(new Memory())
            .prompt(request -> {
                prompted.add(request.getPurpose());
                return true;
            })
            .build();
        phone.setTimeoutMillis(120_000);
        tablet.setTimeoutMillis(120_000);
        expect(true, phone.signIn("jane", null, recovery -> {}).get().isPrimary());

        failAndCancel(tablet);
        String id = link(phone, tablet);
        expect(true, prompted.contains(Purpose.APPROVE));
        transferHistory(phone, tablet, id);
        unlink(phone, tablet, id);

        expect(false, tablet.signInOrJoin("jane", null, recovery -> {}, pairing -> {}).get().isPrimary());
        expect(true, phone.account().get().getDevices().get(1).isJoined());
        tablet.signOut().get();
        expect(1, phone.account().get().getDevices().size());
    }

    private static void failAndCancel(JavaKindred tablet) throws Exception {
        BlockingQueue<Object> seen = new LinkedBlockingQueue<>();
        tablet.account().addCallback(seen::add, error -> {
            seen.add(((KindredException) error).getReason() + " on " + Thread.currentThread().getName());
        });
        expect("NOT_LINKED on ui", seen.take());

        List<Object> outcomes = new CopyOnWriteArrayList<>();
        KindredTask<Session> task = tablet.link(seen::add).addCallback(outcomes::add, outcomes::add);
        seen.take();
        expect(true, task.cancel(true));
        expect(null, tablet.cancelLink().get());
        expect(0, UI.submit(outcomes::size).get());
    }

    private static String link(JavaKindred phone, JavaKindred tablet) throws Exception {
        BlockingQueue<Pairing> shown = new LinkedBlockingQueue<>();
        BlockingQueue<String> messages = new LinkedBlockingQueue<>();
        KindredTask<Session> task = Devices.link(tablet, shown::add, messages::add);
        JavaLinkRequest request = phone.scan(shown.take().getQr()).get();
        String id = request.approveFor(TimeUnit.HOURS.toMillis(1), new byte[] {7}).get();
        expect(id, task.get().getId());
        expect("Linked", messages.take());
        expect("[7]", Arrays.toString(tablet.envelope().get()));
        Device device = phone.account().get().getDevices().get(1);
        expect(TimeUnit.HOURS.toMillis(1), device.getExpiresAtMillis() - device.getLinkedAtMillis());
        return id;
    }

    private static void transferHistory(JavaKindred phone, JavaKindred tablet, String id) throws Exception {
        KindredTask<HandoffStatus> sending = phone.sendHistory(id, new Manifest(2), status -> {}, (index, all) -> {});
        Semaphore steps = new Semaphore(0);
        KindredTask<HandoffStatus> blocked = tablet.receiveHistory(status -> {}, (index, all) -> {
            try {
                steps.release();
                Thread.sleep(Long.MAX_VALUE);
            } finally {
                steps.release();
            }
        });
        steps.acquire();
        blocked.cancel(true);
        steps.acquire();

        List<Integer> received = new ArrayList<>();
        tablet.receiveHistory(status -> {}, (index, all) -> received.add(index)).get();
        expect(Arrays.asList(0, 1), received);
        expect(HandoffStatus.State.COMPLETED, sending.get().getState());
    }

    private static void unlink(JavaKindred phone, JavaKindred tablet, String id) throws Exception {
        BlockingDeque<AccountEvent> events = new LinkedBlockingDeque<>();
        KindredTask<Void> watch = tablet.watch(events::add);
        events.take();
        phone.unlink(id).get();
        watch.get();
        expect("USER_UNLINKED_FROM_PRIMARY", ((AccountEvent.SignedOut) events.getLast()).getSignOut().getEndReason());
        expect(true, tablet.state().get() instanceof DeviceState.SignedOut);
    }

    /** Kotlin puts a dash in the name of a method that takes or returns a Duration. */
    private static void checkSignatures() {
        List<Class<?>> types = new ArrayList<>(Arrays.asList(JavaKindred.class.getClasses()));
        Collections.addAll(types, JavaKindred.class, JavaLinkRequest.class, KindredTask.class);
        for (Class<?> type : types) {
            for (Method method : type.getMethods()) {
                boolean needsKotlin = method.toGenericString().matches(".*(kotlin|-).*");
                if (needsKotlin && !method.isSynthetic()) throw new AssertionError("Java cannot use " + method);
            }
        }
    }

    private static void expect(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) throw new AssertionError("expected " + expected + ", found " + actual);
    }

    private static final class Memory implements JavaKindred.BlockingStorage {
        private volatile byte[] stored;

        @Override
        public byte[] read() {
            return stored;
        }

        @Override
        public void write(byte[] bytes) {
            stored = bytes;
        }
    }

    private static final class Keys implements DeviceKeys {
        private final Map<String, PrivateKey> keys = new ConcurrentHashMap<>();

        @Override
        public KeyPair create(String alias) {
            try {
                KeyPairGenerator generator = KeyPairGenerator.getInstance("EC");
                generator.initialize(new ECGenParameterSpec("secp256r1"));
                KeyPair pair = generator.generateKeyPair();
                keys.put(alias, pair.getPrivate());
                return pair;
            } catch (GeneralSecurityException error) {
                throw new IllegalStateException(error);
            }
        }

        @Override
        public PrivateKey load(String alias) {
            return keys.get(alias);
        }

        @Override
        public void delete(String alias) {
            keys.remove(alias);
        }
    }
}
