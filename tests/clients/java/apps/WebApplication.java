package apps;

import jakarta.servlet.http.HttpSession;
import java.security.Principal;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.UUID;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.security.core.userdetails.User;
import org.springframework.security.core.userdetails.UserDetailsService;
import org.springframework.security.crypto.bcrypt.BCryptPasswordEncoder;
import org.springframework.security.crypto.password.PasswordEncoder;
import org.springframework.security.provisioning.InMemoryUserDetailsManager;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.RestController;

/** A Spring Boot site with a login form, sessions, a cache and a health check, on Lettuce or Jedis. */
final class WebApplication implements Main.Application {
    @EnableAutoConfiguration
    @EnableCaching
    @RestController
    public static class Site {
        /** The lowest cost keeps a login from taking a tenth of a second. */
        @Bean
        static PasswordEncoder passwordEncoder() {
            return new BCryptPasswordEncoder(4);
        }

        @Bean
        static UserDetailsService users(PasswordEncoder encoder) {
            return new InMemoryUserDetailsManager(User.withUsername("ada").password(encoder.encode("tide")).build());
        }

        @GetMapping("/")
        public String visit(Principal user, HttpSession session) {
            int visits = session.getAttribute("visits") instanceof Integer earlier ? earlier + 1 : 1;
            session.setAttribute("visits", visits);
            return user.getName() + " " + visits;
        }

        /** Returns a new text whenever the cache has none. */
        @GetMapping("/pages/{name}")
        @Cacheable("pages")
        public String page(@PathVariable String name) {
            return UUID.randomUUID().toString();
        }

        @GetMapping("/evict/{name}")
        @CacheEvict("pages")
        public void evict(@PathVariable String name) {}

        @GetMapping("/clear")
        @CacheEvict(cacheNames = "pages", allEntries = true)
        public void clear() {}
    }

    private final ConfigurableApplicationContext context;

    WebApplication(Main.Client client) {
        Map<String, Object> properties = new HashMap<>();
        client.settings().forEach((name, value) -> properties.put("spring.data.redis." + name, value));
        properties.put("server.address", "127.0.0.1");
        properties.put("server.port", 0);
        properties.put("management.endpoint.health.show-details", "always");
        // Spring Boot would otherwise choose Redisson's cache, which is on the same class path.
        properties.put("spring.cache.type", "redis");
        properties.put("spring.data.redis.client-type", client.library().toLowerCase(Locale.ROOT));
        String addresses = String.join(",", client.addresses());
        switch (client.mode()) {
            case "plain" -> properties.put("spring.data.redis.url", "redis://" + addresses);
            case "cluster" -> properties.put("spring.data.redis.cluster.nodes", addresses);
            case "sentinel" -> {
                properties.put("spring.data.redis.sentinel.master", "mymaster");
                properties.put("spring.data.redis.sentinel.nodes", addresses);
            }
            default -> throw new IllegalArgumentException("unknown mode " + client.mode());
        }
        var application = new SpringApplication(Site.class);
        application.setDefaultProperties(properties);
        context = application.run();
    }

    @Override
    public Object run(String action, String key) {
        if (!action.equals("port")) {
            throw new IllegalArgumentException("unknown action " + action);
        }
        return context.getEnvironment().getRequiredProperty("local.server.port", Integer.class);
    }

    @Override
    public void close() {
        context.close();
    }
}
