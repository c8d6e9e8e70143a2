import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.server.log.remote.storage.LogSegmentData;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata.CustomMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager;

/** Tiered storage in memory. Its first reads outlast remote.fetch.max.wait.ms, which is 500. */
public class SlowStorage implements RemoteStorageManager {
    private static final int SLOW_READS = 12;
    private static final long SLOW_READ_MS = 800;

    private final Map<String, byte[]> files = new ConcurrentHashMap<>();
    private final AtomicInteger reads = new AtomicInteger();

    private static String name(RemoteLogSegmentMetadata segment, Object part) {
        return segment.remoteLogSegmentId().id() + "/" + part;
    }

    private byte[] get(String name) throws RemoteStorageException {
        return Optional.ofNullable(files.get(name))
                .orElseThrow(() -> new RemoteResourceNotFoundException(name));
    }

    @Override
    public Optional<CustomMetadata> copyLogSegmentData(
            RemoteLogSegmentMetadata segment, LogSegmentData data) throws RemoteStorageException {
        ByteBuffer epochs = data.leaderEpochIndex().duplicate();
        byte[] epochBytes = new byte[epochs.remaining()];
        epochs.get(epochBytes);
        files.put(name(segment, IndexType.LEADER_EPOCH), epochBytes);
        try {
            files.put(name(segment, "log"), Files.readAllBytes(data.logSegment()));
            files.put(name(segment, IndexType.OFFSET), Files.readAllBytes(data.offsetIndex()));
            files.put(name(segment, IndexType.TIMESTAMP), Files.readAllBytes(data.timeIndex()));
        } catch (IOException e) {
            throw new RemoteStorageException(e);
        }
        return Optional.empty();
    }

    @Override
    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int start)
            throws RemoteStorageException {
        return fetchLogSegment(segment, start, segment.segmentSizeInBytes() - 1);
    }

    @Override
    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int start, int last)
            throws RemoteStorageException {
        if (reads.incrementAndGet() <= SLOW_READS) {
            try {
                Thread.sleep(SLOW_READ_MS);
            } catch (InterruptedException e) {
                throw new RemoteStorageException(e);
            }
        }
        return new ByteArrayInputStream(get(name(segment, "log")), start, last - start + 1);
    }

    @Override
    public InputStream fetchIndex(RemoteLogSegmentMetadata segment, IndexType type)
            throws RemoteStorageException {
        return new ByteArrayInputStream(get(name(segment, type)));
    }

    @Override
    public void deleteLogSegmentData(RemoteLogSegmentMetadata segment) {
        files.keySet().removeIf(name -> name.startsWith(name(segment, "")));
    }

    @Override
    public void configure(Map<String, ?> configs) {}

    @Override
    public void close() {}
}
