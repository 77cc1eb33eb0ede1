// Uses S3 through the AWS SDK for Go. ../test_sdks.py describes the steps, and checks their results.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/feature/s3/transfermanager"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
)

var (
	ctx    = context.Background()
	bucket = aws.String(os.Getenv("BUCKET"))
	large  = aws.String("large")
	client = s3.NewFromConfig(must(config.LoadDefaultConfig(ctx,
		config.WithBaseEndpoint(os.Getenv("AWS_ENDPOINT_URL")),
		config.WithHTTPClient(awshttp.NewBuildableClient().WithTransportOptions(dialLoopback)))))
	signer = s3.NewPresignClient(client)
)

// Not every system resolves BUCKET.localhost.
func dialLoopback(transport *http.Transport) {
	transport.DialContext = func(_ context.Context, network, address string) (net.Conn, error) {
		_, port, _ := net.SplitHostPort(address)
		return net.Dial(network, "127.0.0.1:"+port)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func report(fields ...string) {
	fmt.Println(strings.Join(fields, "\t"))
}

func download(file string, request *s3.GetObjectInput) {
	must(io.Copy(must(os.Create(file)), must(client.GetObject(ctx, request)).Body))
}

func transferSmall(name string) {
	key := "put/" + name
	copied := "copy/" + name
	source := strings.ReplaceAll(url.QueryEscape(*bucket+"/"+key), "+", "%20")
	must(client.PutObject(ctx, &s3.PutObjectInput{Bucket: bucket, Key: &key, Body: must(os.Open("in/" + name))}))
	must(client.CopyObject(ctx, &s3.CopyObjectInput{Bucket: bucket, Key: &copied, CopySource: &source}))
	download("out/"+name, &s3.GetObjectInput{Bucket: bucket, Key: &copied})
	report("get", name, must(signer.PresignGetObject(ctx, &s3.GetObjectInput{Bucket: bucket, Key: &key})).URL)
	report("put", name, must(signer.PresignPutObject(ctx, &s3.PutObjectInput{Bucket: bucket, Key: aws.String("signed/" + name)})).URL)
}

func transferLarge() {
	must(client.PutObject(ctx, &s3.PutObjectInput{Bucket: bucket, Key: aws.String("whole"), Body: must(os.Open("large"))}))
	manager := transfermanager.New(client)
	must(manager.UploadObject(ctx, &transfermanager.UploadObjectInput{Bucket: bucket, Key: large, Body: must(os.Open("large"))}))
	file := must(os.Create("out/large"))
	must(manager.DownloadObject(ctx, &transfermanager.DownloadObjectInput{Bucket: bucket, Key: large, WriterAt: file}))
	download("out/range", &s3.GetObjectInput{Bucket: bucket, Key: large, Range: aws.String("bytes=5000000-8999999")})
}

func deleteCopies() {
	var objects []types.ObjectIdentifier
	request := &s3.ListObjectsV2Input{Bucket: bucket, Prefix: aws.String("copy/"), MaxKeys: aws.Int32(2)}
	for pages := s3.NewListObjectsV2Paginator(client, request); pages.HasMorePages(); {
		line := []string{"page"}
		for _, object := range must(pages.NextPage(ctx)).Contents {
			line = append(line, *object.Key)
			objects = append(objects, types.ObjectIdentifier{Key: object.Key})
		}
		report(line...)
	}
	must(client.DeleteObjects(ctx, &s3.DeleteObjectsInput{Bucket: bucket, Delete: &types.Delete{Objects: objects}}))
}

func presignPartAndForm() {
	upload := must(client.CreateMultipartUpload(ctx, &s3.CreateMultipartUploadInput{Bucket: bucket, Key: aws.String("part")}))
	part := &s3.UploadPartInput{Bucket: bucket, Key: upload.Key, UploadId: upload.UploadId, PartNumber: aws.Int32(1)}
	report("part", *upload.UploadId, must(signer.PresignUploadPart(ctx, part)).URL)
	form := must(signer.PresignPostObject(ctx, &s3.PutObjectInput{Bucket: bucket, Key: aws.String("posted")}))
	report("post", string(must(json.Marshal(form.Values))), form.URL)
}

func tagLarge() {
	tags := &types.Tagging{TagSet: []types.Tag{{Key: aws.String("a b"), Value: aws.String("c+d=e")}}}
	must(client.PutObjectTagging(ctx, &s3.PutObjectTaggingInput{Bucket: bucket, Key: large, Tagging: tags}))
	for _, tag := range must(client.GetObjectTagging(ctx, &s3.GetObjectTaggingInput{Bucket: bucket, Key: large})).TagSet {
		report("tag", *tag.Key, *tag.Value)
	}
}

func main() {
	must(client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: bucket}))
	for _, file := range must(os.ReadDir("in")) {
		transferSmall(file.Name())
	}
	transferLarge()
	deleteCopies()
	presignPartAndForm()
	tagLarge()
}
