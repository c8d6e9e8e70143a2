import java.io.PrintStream;
import java.lang.reflect.Method;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.Predicate;
import org.apache.kafka.common.test.api.ClusterTemplate;
import org.apache.kafka.common.test.api.ClusterTest;
import org.apache.kafka.common.test.api.ClusterTests;
import org.junit.platform.commons.support.ReflectionSupport;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import org.junit.platform.launcher.listeners.SummaryGeneratingListener;

/**
 * Without arguments, prints `TEST Class.method` for each cluster test of Kafka's tools. Otherwise
 * runs the named tests, and prints `PASS name`, `SKIP name` or `FAIL name reason` for each.
 */
public final class KafkaTests {
    /** Tests replace the standard streams, and some do not restore them after a failure. */
    private static final PrintStream OUT = System.out;
    private static final PrintStream ERR = System.err;

    public static void main(String[] names) {
        Runtime.getRuntime().addShutdownHook(new Thread(
                () -> ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly)));
        var tests = discover();
        if (names.length == 0) {
            tests.keySet().forEach(name -> OUT.println("TEST " + name));
        }
        for (String name : names) {
            OUT.println("\n" + run(name, tests.get(name)));
            System.setOut(OUT);
            System.setErr(ERR);
        }
        // A failed test can leave threads behind.
        System.exit(0);
    }

    private static Map<String, Method> discover() {
        var tests = new TreeMap<String, Method>();
        var annotations = List.of(ClusterTest.class, ClusterTests.class, ClusterTemplate.class);
        // This class has no cluster test, and would need Connect's test jar to load.
        Predicate<String> isTest = it -> it.endsWith("Test") && !it.contains("ConnectPluginPath");
        for (Class<?> type : ReflectionSupport.findAllClassesInPackage(
                "org.apache.kafka.tools", type -> true, isTest)) {
            for (Method method : type.getDeclaredMethods()) {
                if (annotations.stream().anyMatch(method::isAnnotationPresent)) {
                    tests.put(type.getSimpleName() + "." + method.getName(), method);
                }
            }
        }
        return tests;
    }

    /** A test passes if it does so on each of its cluster configurations. */
    private static String run(String name, Method method) {
        var request = LauncherDiscoveryRequestBuilder.request()
                .selectors(DiscoverySelectors.selectMethod(method.getDeclaringClass(), method))
                .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true");
        var listener = new SummaryGeneratingListener();
        LauncherFactory.create().execute(request.build(), listener);
        var summary = listener.getSummary();
        ERR.printf("%s took %d ms%n", name, summary.getTimeFinished() - summary.getTimeStarted());
        if (summary.getFailures().isEmpty()) {
            return (summary.getTestsSucceededCount() > 0 ? "PASS " : "SKIP ") + name;
        }
        Throwable error = summary.getFailures().get(0).getException();
        error.printStackTrace(ERR);
        return "FAIL " + name + " " + error.toString().replace('\n', ' ');
    }
}
