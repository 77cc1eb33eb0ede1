// Usage: client URL CERTIFICATE FILE. For each line of input, it makes a round of requests and prints the results as JSON.
package main

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	url, upload := os.Args[1], must(os.ReadFile(os.Args[3]))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Args[2])))
	handshakes := 0
	count := func(tls.ConnectionState) error { handshakes++; return nil }
	config := &tls.Config{RootCAs: roots, ServerName: "shop", VerifyConnection: count}
	client := http.Client{Transport: &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true}, Timeout: 5 * time.Minute}
	fetch := func(method, path string, body io.Reader) string {
		response := must(client.Do(must(http.NewRequest(method, url+path, body))))
		defer response.Body.Close()
		coding := ""
		if response.Uncompressed {
			coding = "gzip"
		}
		digest := sha256.Sum256(must(io.ReadAll(response.Body)))
		return fmt.Sprintf("%d %d %s %x", response.ProtoMajor, response.StatusCode, coding, digest)
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		results := map[string]string{
			"download":                fetch("GET", "/binary", nil),
			"script":                  fetch("GET", "/script.js", nil),
			"upload":                  fetch("POST", "/digest", bytes.NewReader(upload)),
			"upload without a length": fetch("POST", "/digest", io.MultiReader(bytes.NewReader(upload))),
		}
		if handshakes != 1 {
			log.Fatalf("the requests took %d connections", handshakes)
		}
		fmt.Println(string(must(json.Marshal(results))))
	}
}
