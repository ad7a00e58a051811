import java.time.Duration;
import java.time.Instant;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.event.EventListener;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.session.FindByIndexNameSessionRepository;
import org.springframework.session.Session;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.AbstractSessionEvent;
import org.springframework.session.events.SessionCreatedEvent;
import org.springframework.session.events.SessionDeletedEvent;
import org.springframework.session.events.SessionExpiredEvent;

/**
 * Spring Session's indexed repository, which turns keyspace events on with CONFIG SET. Users log in and
 * get a new session id. At the end every session is intact, and then is either deleted or expires.
 * Each creation, deletion and expiry raises exactly one event.
 */
final class SpringSession {
    private static final int THREADS = 3;
    private static final Duration WAIT = Duration.ofSeconds(60);

    private static final List<AbstractSessionEvent> events = new CopyOnWriteArrayList<>();

    @Configuration(proxyBeanMethods = false)
    @EnableRedisIndexedHttpSession
    static class Application {
        @Bean
        LettuceConnectionFactory connectionFactory() {
            return new LettuceConnectionFactory(LettuceConnectionFactory.createRedisConfiguration(Protocol.URL));
        }

        @EventListener
        void record(AbstractSessionEvent event) {
            events.add(event);
        }
    }

    private static void expectEvents(Class<?> kind, Set<String> ids) throws InterruptedException {
        var end = Instant.now().plus(WAIT);
        while (events.stream().filter(kind::isInstance).count() < ids.size() && Instant.now().isBefore(end)) {
            Thread.sleep(100);
        }
        var seen = events.stream().filter(kind::isInstance).map(AbstractSessionEvent::getSessionId).toList();
        var missing = new HashSet<>(ids);
        seen.forEach(missing::remove);
        Protocol.expect("sessions without a " + kind.getSimpleName(), missing, Set.of());
        Protocol.expect("count of " + kind.getSimpleName(), seen.size(), ids.size());
    }

    private static <S extends Session> int run(FindByIndexNameSessionRepository<S> sessions) throws Exception {
        Set<String> created = ConcurrentHashMap.newKeySet();
        Map<Integer, String> ids = new ConcurrentHashMap<>();
        int count = Protocol.runSteps(THREADS, user -> {
            var anonymous = sessions.createSession();
            anonymous.setAttribute("cart", List.of(user));
            sessions.save(anonymous);
            created.add(anonymous.getId());

            var session = sessions.findById(anonymous.getId());
            session.setAttribute(FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME, "user " + user);
            ids.put(user, session.changeSessionId());
            sessions.save(session);
            Protocol.expect("session under its old id", sessions.findById(anonymous.getId()), null);
        });

        Set<String> deleted = new HashSet<>();
        Set<String> expired = new HashSet<>();
        ids.forEach((user, id) -> {
            var found = sessions.findByPrincipalName("user " + user);
            Protocol.expect("sessions of user " + user, found.keySet(), Set.of(id));
            var session = found.get(id);
            Protocol.expect("cart of user " + user, session.getAttribute("cart"), List.of(user));
            if (user % 2 == 0) {
                sessions.deleteById(id);
                deleted.add(id);
            } else {
                session.setLastAccessedTime(Instant.now());
                session.setMaxInactiveInterval(Duration.ofSeconds(2));
                sessions.save(session);
                expired.add(id);
            }
        });
        expectEvents(SessionExpiredEvent.class, expired);
        expectEvents(SessionDeletedEvent.class, deleted);
        expectEvents(SessionCreatedEvent.class, created);
        ids.values().forEach(id -> Protocol.expect("ended session", sessions.findById(id), null));
        return count;
    }

    public static void main(String[] arguments) throws Exception {
        var context = new AnnotationConfigApplicationContext(Application.class);
        int count = run(context.getBean(RedisIndexedSessionRepository.class));
        Protocol.finish(count + " sessions were intact, and raised each event once");
    }
}
