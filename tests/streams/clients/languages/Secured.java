import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListTopicsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.ScramCredentialInfo;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.clients.admin.UserScramCredentialUpsertion;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Kafka's Java client on a secured cluster. Arguments: address, CA file, an administrator, whose secret is on standard input. */
class Secured {
    static String address, ca;

    static Map<String, Object> settings(String mechanism, String user, String secret, String... more) {
        var found = new HashMap<String, Object>(Map.of("bootstrap.servers", address, "ssl.truststore.type", "PEM",
            "ssl.truststore.location", ca, "security.protocol", mechanism == null ? "SSL" : "SASL_SSL"));
        if (mechanism != null) {
            var module = mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
            found.put("sasl.mechanism", mechanism);
            found.put("sasl.jaas.config",
                "org.apache.kafka.common.security." + module + " required username=\"" + user + "\" password=\"" + secret + "\";");
        }
        for (int at = 0; at < more.length; at += 2) found.put(more[at], more[at + 1]);
        return found;
    }

    static Object topics(Map<String, Object> settings, int timeoutMs) throws InterruptedException {
        try (var admin = Admin.create(settings)) {
            return admin.listTopics(new ListTopicsOptions().timeoutMs(timeoutMs)).names().get().contains("java-open");
        } catch (ExecutionException error) {
            return error.getCause().getClass().getSimpleName();
        }
    }

    public static void main(String[] words) throws Exception {
        address = words[0];
        ca = words[1];
        String root = words[2], secret = new Scanner(System.in).nextLine();
        try (var admin = Admin.create(settings("PLAIN", root, secret))) {
            admin.createTopics(List.of(new NewTopic("java-open", 1, (short) 1), new NewTopic("java-hidden", 1, (short) 1))).all().get();
            var info = new ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 8192);
            admin.alterUserScramCredentials(List.of(new UserScramCredentialUpsertion("java", info, "its password"))).all().get();
            var entry = new AccessControlEntry("User:java", "*", AclOperation.ALL, AclPermissionType.ALLOW);
            for (var type : List.of(ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID)) {
                var acl = new AclBinding(new ResourcePattern(type, "java-o", PatternType.PREFIXED), entry);
                admin.createAcls(List.of(acl)).all().get();
                if (!admin.describeAcls(acl.toFilter()).values().get().contains(acl)) throw new AssertionError(acl);
            }
        }
        System.out.println("scram " + topics(settings("SCRAM-SHA-256", root, secret), 60_000));
        System.out.println("wrong " + topics(settings("SCRAM-SHA-256", root, "wrong"), 60_000));
        System.out.println("anonymous " + topics(settings(null, null, null), 2_000));
        var writing = settings("SCRAM-SHA-512", "java", "its password", "transactional.id", "java-own");
        try (var producer = new KafkaProducer<>(writing, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("java-open", "value"));
            producer.commitTransaction();
            try {
                producer.partitionsFor("java-hidden");
            } catch (RuntimeException error) {
                System.out.println("hidden " + error.getClass().getSimpleName());
            }
        }
        var reading = settings("SCRAM-SHA-512", "java", "its password", "group.id", "java-own", "group.protocol", "consumer",
            "auto.offset.reset", "earliest", "isolation.level", "read_committed");
        try (var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(new SubscriptionPattern("java-.*"));
            var records = consumer.poll(Duration.ofSeconds(60));
            System.out.println("read " + records.iterator().next().value() + " " + consumer.assignment());
            consumer.commitSync();
        }
    }
}
