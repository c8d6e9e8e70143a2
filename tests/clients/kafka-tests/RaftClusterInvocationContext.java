package org.apache.kafka.common.test.junit;

import java.util.List;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ConditionEvaluationResult;
import org.junit.jupiter.api.extension.ExecutionCondition;
import org.junit.jupiter.api.extension.Extension;
import org.junit.jupiter.api.extension.TestTemplateInvocationContext;

/** Precedes Kafka's class of this name on the class path, so each test gets Fencepost brokers. */
public record RaftClusterInvocationContext(String name, ClusterConfig config, boolean isCombined)
        implements TestTemplateInvocationContext {

    @Override
    public List<Extension> getAdditionalExtensions() {
        // Kafka repeats a test with combined and separate controllers. Here both are the same.
        boolean isRepeat = isCombined && config.clusterTypes().contains(Type.KRAFT);
        ExecutionCondition once = context -> isRepeat
                ? ConditionEvaluationResult.disabled("repeats another run")
                : ConditionEvaluationResult.enabled("first run");
        var cluster = new FencepostCluster(name, config, isCombined ? Type.CO_KRAFT : Type.KRAFT);
        BeforeEachCallback start = context -> cluster.start();
        AfterEachCallback stop = context -> cluster.stop();
        return List.of(once, start, stop, new ClusterInstanceParameterResolver(cluster));
    }
}
