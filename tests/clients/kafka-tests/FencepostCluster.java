package org.apache.kafka.common.test.junit;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;

import java.io.File;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.Function;
import java.util.stream.Collectors;
import kafka.server.ControllerServer;
import kafka.server.KafkaBroker;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.GroupProtocol;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartitionInfo;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.security.plain.PlainLoginModule;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.common.test.JaasUtils;
import org.apache.kafka.common.test.SslManager;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.metadata.LeaderAndIsr;
import org.apache.kafka.metadata.MetadataCache;
import org.apache.kafka.metadata.authorizer.StandardAuthorizer;
import org.apache.kafka.server.fault.FaultHandlerException;
import org.apache.kafka.test.TestCondition;
import org.apache.kafka.test.TestUtils;

/**
 * The brokers of one test. Where Kafka's cluster reads a broker's memory, this one queries the
 * brokers. Anything that no request reveals throws, so that no assertion passes vacuously.
 */
final class FencepostCluster implements ClusterInstance {
    private static final long TIMEOUT_MS = 60_000;
    /** Kafka creates that topic for the first group, and other tests expect it to be absent. */
    private static final String USES_OFFSETS_TOPIC = "testReprocessing.*|testResetWhen.*"
            + "|testOffsetsMessageFormatter|testTopicPartitionsArg(WithInternalIncluded)?";

    private final String name;
    private final ClusterConfig config;
    private final Type type;
    private final String clusterId = Uuid.randomUuid().toString();
    private final File data = new File("data-" + clusterId);
    private final Map<Integer, BrokerProcess> processes = new TreeMap<>();
    private final Map<String, Object> clientTls = new HashMap<>();

    FencepostCluster(String name, ClusterConfig config, Type type) {
        this.name = name;
        this.config = config;
        this.type = type;
    }

    private Map<String, String> sharedSettings() {
        var settings = new HashMap<String, String>();
        var protocol = config.brokerSecurityProtocol();
        settings.put("log.dirs", data.getAbsolutePath());
        settings.put("cluster.id", clusterId);
        settings.put("listener.security.protocol.map", clientListener().value() + ":" + protocol);
        settings.put("offsets.topic.enable", String.valueOf(name.matches(USES_OFFSETS_TOPIC)));
        // A busy machine must not cause a failover.
        settings.put("broker.session.timeout.ms", "30000");
        // A client sends its last heartbeat only once. If the coordinator has just moved, it
        // stays a member. Kafka would first rebalance after five minutes, long after a test.
        settings.put("auto.leader.rebalance.enable", "false");
        if (protocol == SecurityProtocol.SSL) {
            var tls = new SslManager();
            tls.createSslConfig().forEach((key, value) -> {
                if (key.startsWith("ssl.keystore.") || key.equals("ssl.key.password")) {
                    settings.put(key, value instanceof Password it ? it.value() : value.toString());
                }
            });
            clientTls.putAll(tls.createClientSslConfig());
            clientTls.put("security.protocol", protocol.name);
        } else if (protocol == SecurityProtocol.SASL_PLAINTEXT) {
            settings.put("sasl.enabled.mechanisms", "PLAIN");
            settings.put(clientListener().configPrefix() + "plain.sasl.jaas.config",
                    "%s required user_%s=\"%s\";".formatted(PlainLoginModule.class.getName(),
                            JaasUtils.KAFKA_PLAIN_ADMIN, JaasUtils.KAFKA_PLAIN_ADMIN_PASSWORD));
            settings.put("authorizer.class.name", StandardAuthorizer.class.getName());
            settings.put("super.users", "User:" + JaasUtils.KAFKA_PLAIN_ADMIN);
        }
        settings.putAll(config.serverProperties());
        return settings;
    }

    @Override
    public void start() {
        var shared = sharedSettings();
        for (int id = 0; id < config.numBrokers(); id++) {
            var settings = new TreeMap<>(shared);
            settings.putAll(config.perServerOverrideProperties().getOrDefault(id, Map.of()));
            settings.put("node.id", Integer.toString(id));
            var log = new File(name + "-" + id + ".log");
            processes.put(id, new BrokerProcess(clientListener().value(), settings, log));
            processes.get(id).start();
        }
        waitForReadyBrokers();
    }

    @Override
    public void stop() {
        processes.values().forEach(process -> assertDoesNotThrow(process::kill));
        assertDoesNotThrow(() -> Utils.delete(data));
    }

    @Override
    public void shutdownBroker(int id) {
        assertDoesNotThrow(processes.get(id)::shutDown);
        if (!stopped()) {
            waitForReadyBrokers();
        }
    }

    @Override
    public void startBroker(int id) {
        processes.get(id).start();
        waitForReadyBrokers();
    }

    private <T> T query(Function<Admin, KafkaFuture<T>> request) throws Exception {
        try (Admin admin = admin()) {
            return request.apply(admin).get();
        }
    }

    private static void await(String what, TestCondition condition) {
        assertDoesNotThrow(() -> TestUtils.waitForCondition(condition, TIMEOUT_MS, what));
    }

    @Override
    public void waitForReadyBrokers() {
        await("the running brokers are listed", () -> query(it -> it.describeCluster().nodes())
                .stream().map(Node::id).collect(Collectors.toSet())
                .equals(aliveBrokers().keySet()));
    }

    @Override
    public void waitTopicCreation(String topic, int count) {
        await(topic + " exists", () -> partitions(topic).size() == count);
    }

    @Override
    public void waitTopicDeletion(String topic) {
        await(topic + " is deleted", () -> !query(it -> it.listTopics().names()).contains(topic));
    }

    @Override
    public void waitAcls(AclBindingFilter filter, Collection<AccessControlEntry> entries) {
        await("the ACLs are " + entries, () -> query(it -> it.describeAcls(filter).values())
                .stream().map(AclBinding::entry).collect(Collectors.toSet())
                .equals(Set.copyOf(entries)));
    }

    private List<TopicPartitionInfo> partitions(String topic) throws Exception {
        return query(it -> it.describeTopics(List.of(topic)).allTopicNames())
                .get(topic).partitions();
    }

    private MetadataCache metadata() {
        return implement(MetadataCache.class, (self, method, args) -> switch (method.getName()) {
            case "numPartitions" -> Optional.of(partitions((String) args[0]).size());
            case "getLeaderAndIsr" -> {
                var partition = partitions((String) args[0]).get((int) args[1]);
                var isr = partition.isr().stream().map(Node::id).toList();
                yield Optional.of(new LeaderAndIsr(partition.leader().id(), isr));
            }
            default -> throw unsupported(method.toString());
        });
    }

    @Override
    public Map<Integer, KafkaBroker> brokers() {
        var brokers = new TreeMap<Integer, KafkaBroker>();
        processes.forEach((id, process) -> brokers.put(id,
                implement(KafkaBroker.class, (self, method, args) -> switch (method.getName()) {
                    case "isShutdown" -> !process.isAlive();
                    case "metadataCache" -> metadata();
                    default -> throw unsupported(method.toString());
                })));
        return brokers;
    }

    private static <T> T implement(Class<T> api, InvocationHandler calls) {
        return api.cast(Proxy.newProxyInstance(api.getClassLoader(), new Class<?>[] {api}, calls));
    }

    private static RuntimeException unsupported(String what) {
        return new UnsupportedOperationException("not available with Fencepost: " + what);
    }

    @Override
    public String bootstrapServers() {
        return String.join(",", processes.values().stream().map(BrokerProcess::address).toList());
    }

    @Override
    public Map<String, Object> setClientSslConfig(Map<String, Object> overrides) {
        var merged = new HashMap<>(clientTls);
        merged.putAll(overrides);
        return merged;
    }

    @Override
    public Set<GroupProtocol> supportedGroupProtocols() {
        return Set.of(GroupProtocol.CLASSIC, GroupProtocol.CONSUMER);
    }

    @Override
    public Type type() {
        return type;
    }

    @Override
    public ClusterConfig config() {
        return config;
    }

    @Override
    public String clusterId() {
        return clusterId;
    }

    @Override
    public ListenerName clientListener() {
        return config.brokerListenerName();
    }

    @Override
    public boolean started() {
        return !processes.isEmpty();
    }

    @Override
    public boolean stopped() {
        return aliveBrokers().isEmpty();
    }

    @Override
    public Map<Integer, ControllerServer> controllers() {
        throw unsupported("KRaft controllers");
    }

    @Override
    public Set<Integer> controllerIds() {
        throw unsupported("KRaft controllers");
    }

    @Override
    public ListenerName controllerListenerName() {
        throw unsupported("KRaft controllers");
    }

    @Override
    public String bootstrapControllers() {
        throw unsupported("KRaft controllers");
    }

    @Override
    public Optional<FaultHandlerException> firstFatalException() {
        throw unsupported("fault handlers");
    }

    @Override
    public Optional<FaultHandlerException> firstNonFatalException() {
        throw unsupported("fault handlers");
    }

    @Override
    public void restartBroker(int id, Map<String, Object> overrides) {
        throw unsupported("a restart with other settings");
    }

    @Override
    public void restartBrokersWithSwappedClientListenerPorts(int first, int second) {
        throw unsupported("a restart with other settings");
    }
}
