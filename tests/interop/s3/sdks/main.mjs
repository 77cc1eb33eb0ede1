// Uses S3 through the AWS SDK for JavaScript. ../test_sdks.py describes the steps, and checks their results.
import dns from "node:dns";
import { createReadStream } from "node:fs";
import { readdir, readFile, writeFile } from "node:fs/promises";
import { GetObjectCommand, paginateListObjectsV2, PutObjectCommand, S3, UploadPartCommand } from "@aws-sdk/client-s3";
import { Upload } from "@aws-sdk/lib-storage";
import { createPresignedPost } from "@aws-sdk/s3-presigned-post";
import { getSignedUrl } from "@aws-sdk/s3-request-presigner";

// Not every system resolves BUCKET.localhost.
const lookup = dns.lookup;
dns.lookup = (_name, ...rest) => lookup("127.0.0.1", ...rest);

const client = new S3({ endpoint: process.env.AWS_ENDPOINT_URL });
const Bucket = process.env.BUCKET;
const report = (...fields) => console.log(fields.join("\t"));
const download = async (file, request) => writeFile(file, (await client.getObject({ Bucket, ...request })).Body);

await client.createBucket({ Bucket });
for (const name of await readdir("in")) {
  const Key = `put/${name}`;
  await client.putObject({ Bucket, Key, Body: await readFile(`in/${name}`) });
  await client.copyObject({ Bucket, Key: `copy/${name}`, CopySource: encodeURIComponent(`${Bucket}/${Key}`) });
  await download(`out/${name}`, { Key: `copy/${name}` });
  report("get", name, await getSignedUrl(client, new GetObjectCommand({ Bucket, Key })));
  report("put", name, await getSignedUrl(client, new PutObjectCommand({ Bucket, Key: `signed/${name}` })));
}

await client.putObject({ Bucket, Key: "whole", Body: createReadStream("large") });
await new Upload({ client, params: { Bucket, Key: "large", Body: createReadStream("large") } }).done();
await download("out/large", { Key: "large" });
await download("out/range", { Key: "large", Range: "bytes=5000000-8999999" });

const Objects = [];
for await (const page of paginateListObjectsV2({ client, pageSize: 2 }, { Bucket, Prefix: "copy/" })) {
  report("page", ...page.Contents.map(({ Key }) => Key));
  Objects.push(...page.Contents.map(({ Key }) => ({ Key })));
}
await client.deleteObjects({ Bucket, Delete: { Objects } });

const { UploadId } = await client.createMultipartUpload({ Bucket, Key: "part" });
report("part", UploadId, await getSignedUrl(client, new UploadPartCommand({ Bucket, Key: "part", UploadId, PartNumber: 1 })));
const form = await createPresignedPost(client, { Bucket, Key: "posted" });
report("post", JSON.stringify(form.fields), form.url);

await client.putObjectTagging({ Bucket, Key: "large", Tagging: { TagSet: [{ Key: "a b", Value: "c+d=e" }] } });
for (const tag of (await client.getObjectTagging({ Bucket, Key: "large" })).TagSet) {
  report("tag", tag.Key, tag.Value);
}
