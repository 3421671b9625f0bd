// Sends one request with net/http, and prints the response as `curl -i` does: METHOD URL BODY CA [CERTIFICATE KEY]
package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(os.Args[4])))
	if len(os.Args) > 5 {
		config.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(os.Args[5], os.Args[6]))}
	}
	http.DefaultTransport.(*http.Transport).TLSClientConfig = config
	response := must(http.DefaultClient.Do(must(http.NewRequest(os.Args[1], os.Args[2], strings.NewReader(os.Args[3])))))
	fmt.Printf("HTTP/%d %d\r\n", response.ProtoMajor, response.StatusCode)
	response.Header.Write(os.Stdout)
	fmt.Print("\r\n")
	must(io.Copy(os.Stdout, response.Body))
}
