package apps;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.redisson.Redisson;
import org.redisson.api.RBlockingQueue;
import org.redisson.api.RLock;
import org.redisson.api.RMap;
import org.redisson.api.RMapCache;
import org.redisson.api.RQueue;
import org.redisson.api.RSemaphore;
import org.redisson.api.RTransaction;
import org.redisson.api.RedissonClient;
import org.redisson.api.TransactionOptions;
import org.redisson.api.options.KeysScanOptions;
import org.redisson.config.Config;
import org.springframework.util.StringUtils;

/** Uses Redisson's locks, maps and queues. */
final class RedissonApplication implements Main.Application {
    private static final int WAIT_SECONDS = 20;
    /** Redisson identifies a lock's holder by a thread ID. No thread has this one. */
    private static final long RIVAL = Long.MAX_VALUE;

    private final RedissonClient redisson;

    RedissonApplication(Main.Client client) throws ReflectiveOperationException {
        String[] urls = client.addresses().stream().map(address -> "redis://" + address).toArray(String[]::new);
        var config = new Config();
        Object servers = switch (client.mode()) {
            case "plain" -> config.useSingleServer().setAddress(urls[0]);
            case "cluster" -> config.useClusterServers().addNodeAddress(urls);
            case "sentinel" -> config.useSentinelServers().setMasterName("mymaster").addSentinelAddress(urls);
            default -> throw new IllegalArgumentException("unknown mode " + client.mode());
        };
        for (var setting : client.settings().entrySet()) {
            String setter = "set" + StringUtils.capitalize(setting.getKey());
            servers.getClass().getMethod(setter, int.class).invoke(servers, Integer.parseInt(setting.getValue()));
        }
        redisson = Redisson.create(config);
    }

    @Override
    public Object run(String action, String key) throws Exception {
        return switch (action) {
            case "locks" -> locks(key);
            case "maps" -> maps(key);
            case "queues" -> queues(key);
            case "keys" -> keys(key);
            case "request" -> request(key);
            default -> throw new IllegalArgumentException("unknown action " + action);
        };
    }

    private Map<String, Object> locks(String key) throws Exception {
        Map<String, Object> results = new LinkedHashMap<>();
        results.put("lock", contend(redisson.getLock(key + ":lock")));
        results.put("fair", contend(redisson.getFairLock(key + ":fair")));
        results.put("write", contend(redisson.getReadWriteLock(key + ":write").writeLock()));
        RSemaphore semaphore = redisson.getSemaphore(key + ":semaphore");
        semaphore.trySetPermits(2);
        results.put("semaphore", List.of(semaphore.tryAcquire(), semaphore.tryAcquire(), semaphore.tryAcquire()));
        return results;
    }

    /** Returns whether the holder gets the lock, whether a rival gets it meanwhile, and whether a waiting rival does. */
    private static List<Boolean> contend(RLock lock) throws Exception {
        boolean holder = lock.tryLock();
        boolean rival = lock.tryLockAsync(RIVAL).get();
        var waiter = lock.tryLockAsync(WAIT_SECONDS, -1, SECONDS, RIVAL);
        lock.unlock();
        List<Boolean> results = List.of(holder, rival, waiter.get());
        lock.unlockAsync(RIVAL).get();
        return results;
    }

    private Map<String, Object> maps(String key) {
        RMap<String, String> map = redisson.getMap(key + ":map");
        map.putAll(Map.of("kept", "first", "replaced", "first", "removed", "first"));
        map.putIfAbsent("kept", "second");
        map.replace("replaced", "first", "second");
        map.remove("removed");
        RTransaction transaction = redisson.createTransaction(TransactionOptions.defaults());
        transaction.getMap(map.getName()).put("committed", "first");
        transaction.commit();

        RMapCache<String, String> cache = redisson.getMapCache(key + ":cache");
        cache.put("entry", "cached", 3600, SECONDS);
        boolean expires = cache.remainTimeToLive("entry") > 0;
        return Map.of("map", map.readAllMap(), "cache", cache.readAllMap(), "expires", expires);
    }

    private Map<String, Object> queues(String key) throws Exception {
        RQueue<String> queue = redisson.getQueue(key + ":queue");
        queue.addAll(List.of("first", "second", "third"));
        RBlockingQueue<String> blocking = redisson.getBlockingQueue(key + ":blocking");
        var worker = blocking.pollAsync(WAIT_SECONDS, SECONDS);
        blocking.put("job");
        return Map.of("polled", queue.poll(), "rest", queue.readAll(), "awaited", worker.get());
    }

    /** Lists the keys that start with {@code prefix}, and counts all keys. */
    private Map<String, Object> keys(String prefix) {
        List<String> listed = new ArrayList<>();
        redisson.getKeys().getKeys(KeysScanOptions.defaults().pattern(prefix + "*")).forEach(listed::add);
        return Map.of("listed", listed, "count", redisson.getKeys().count());
    }

    /** Stores {@code key} in a map and a queue under a lock, and returns what it reads back from both. */
    private List<String> request(String key) {
        RLock lock = redisson.getLock(key + ":lock");
        RMap<String, String> map = redisson.getMap(key + ":map");
        RQueue<String> queue = redisson.getQueue(key + ":queue");
        lock.lock();
        try {
            map.put("entry", key);
            queue.add(key);
            return List.of(map.get("entry"), queue.poll());
        } finally {
            lock.unlock();
        }
    }

    @Override
    public void close() {
        redisson.shutdown();
    }
}
