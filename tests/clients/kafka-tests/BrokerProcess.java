package org.apache.kafka.common.test.junit;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;

/** One `fencepost serve`. It chooses a free port, and keeps it when it restarts. */
final class BrokerProcess {
    private final String listener;
    private final Map<String, String> settings;
    private final File log;
    private Process process;
    private String port = "0";

    BrokerProcess(String listener, Map<String, String> settings, File log) {
        this.listener = listener;
        this.settings = settings;
        this.log = log;
    }

    void start() {
        if (isAlive()) {
            return;
        }
        var command = new ArrayList<>(List.of(System.getProperty("fencepost.binary"), "serve",
                "--admin-listen", "127.0.0.1:0", "--print-addresses"));
        settings.put("listeners", listener + "://127.0.0.1:" + port);
        settings.put("advertised.listeners", listener + "://" + address());
        settings.forEach((key, value) -> command.addAll(List.of("--override", key + "=" + value)));
        var builder = new ProcessBuilder(command);
        // The broker would read FENCEPOST_* and KAFKA_* variables as settings.
        builder.environment().clear();
        try {
            process = builder.redirectError(ProcessBuilder.Redirect.appendTo(log)).start();
            String addresses = process.inputReader().readLine();
            if (addresses == null) {
                throw new IOException("the broker failed to start; see " + log);
            }
            port = new ObjectMapper().readTree(addresses).get("kafka").asText().split(":")[1];
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** Some tests expect this host name in a tool's output. */
    String address() {
        return "localhost:" + port;
    }

    boolean isAlive() {
        return process != null && process.isAlive();
    }

    void shutDown() throws InterruptedException {
        process.destroy();
        process.waitFor();
    }

    void kill() throws InterruptedException {
        if (isAlive()) {
            process.destroyForcibly().waitFor();
        }
    }
}
