import java.io.File;
import java.net.URI;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import software.amazon.awssdk.services.s3.S3AsyncClient;
import software.amazon.awssdk.services.s3.S3Client;
import software.amazon.awssdk.services.s3.model.ObjectIdentifier;
import software.amazon.awssdk.services.s3.model.S3Object;
import software.amazon.awssdk.services.s3.model.Tag;
import software.amazon.awssdk.services.s3.presigner.S3Presigner;
import software.amazon.awssdk.transfer.s3.S3TransferManager;

/** Uses S3 through the AWS SDK for Java. ../test_sdks.py describes the steps, and checks their results. */
public class Main {
    static final URI ENDPOINT = URI.create(System.getenv("AWS_ENDPOINT_URL"));
    static final String BUCKET = System.getenv("BUCKET");
    static final Duration HOUR = Duration.ofHours(1);
    static final S3Client client = S3Client.builder().endpointOverride(ENDPOINT).build();
    static final S3Presigner signer = S3Presigner.builder().endpointOverride(ENDPOINT).build();

    static void report(String... fields) {
        System.out.println(String.join("\t", fields));
    }

    static void transferSmall(String name) {
        var key = "put/" + name;
        client.putObject(r -> r.bucket(BUCKET).key(key), Path.of("in", name));
        client.copyObject(r -> r.sourceBucket(BUCKET).sourceKey(key).destinationBucket(BUCKET).destinationKey("copy/" + name));
        client.getObject(r -> r.bucket(BUCKET).key("copy/" + name), Path.of("out", name));
        var get = signer.presignGetObject(p -> p.signatureDuration(HOUR).getObjectRequest(r -> r.bucket(BUCKET).key(key)));
        var put = signer.presignPutObject(p -> p.signatureDuration(HOUR).putObjectRequest(r -> r.bucket(BUCKET).key("signed/" + name)));
        report("get", name, get.url().toString());
        report("put", name, put.url().toString());
    }

    static void transferLarge() {
        client.putObject(r -> r.bucket(BUCKET).key("whole"), Path.of("large"));
        try (var parallel = S3AsyncClient.builder().endpointOverride(ENDPOINT).multipartEnabled(true).build();
                var manager = S3TransferManager.builder().s3Client(parallel).build()) {
            manager.uploadFile(t -> t.source(Path.of("large")).putObjectRequest(r -> r.bucket(BUCKET).key("first")))
                    .completionFuture().join();
            manager.copy(t -> t.copyObjectRequest(
                            r -> r.sourceBucket(BUCKET).sourceKey("first").destinationBucket(BUCKET).destinationKey("large")))
                    .completionFuture().join();
            manager.downloadFile(t -> t.destination(Path.of("out/large")).getObjectRequest(r -> r.bucket(BUCKET).key("large")))
                    .completionFuture().join();
        }
        client.getObject(r -> r.bucket(BUCKET).key("first").range("bytes=5000000-8999999"), Path.of("out/range"));
        client.deleteObject(r -> r.bucket(BUCKET).key("first"));
    }

    static void deleteCopies() {
        var objects = new ArrayList<ObjectIdentifier>();
        for (var page : client.listObjectsV2Paginator(r -> r.bucket(BUCKET).prefix("copy/").maxKeys(2))) {
            var keys = page.contents().stream().map(S3Object::key).toList();
            report("page", String.join("\t", keys));
            keys.forEach(key -> objects.add(ObjectIdentifier.builder().key(key).build()));
        }
        client.deleteObjects(r -> r.bucket(BUCKET).delete(d -> d.objects(objects)));
    }

    static void presignPart() {
        var upload = client.createMultipartUpload(r -> r.bucket(BUCKET).key("part")).uploadId();
        var part = signer.presignUploadPart(
                p -> p.signatureDuration(HOUR).uploadPartRequest(r -> r.bucket(BUCKET).key("part").uploadId(upload).partNumber(1)));
        report("part", upload, part.url().toString());
    }

    static void tagLarge() {
        var tag = Tag.builder().key("a b").value("c+d=e").build();
        client.putObjectTagging(r -> r.bucket(BUCKET).key("large").tagging(t -> t.tagSet(tag)));
        for (var found : client.getObjectTagging(r -> r.bucket(BUCKET).key("large")).tagSet()) {
            report("tag", found.key(), found.value());
        }
    }

    public static void main(String[] arguments) {
        client.createBucket(r -> r.bucket(BUCKET));
        for (var name : new File("in").list()) {
            transferSmall(name);
        }
        transferLarge();
        deleteCopies();
        presignPart();
        tagLarge();
    }
}
