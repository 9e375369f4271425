package main

// A gRPC client for raw bytes on plain HTTP/2. Unlike a library it tells a status of the server from a transport error.

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
)

type rawClient struct {
	*http.Client
	address string
}

type rawResponse struct {
	broken                 error // no status has arrived
	code                   codes.Code
	message, details, body string
}

func (r rawResponse) isOK() bool { return r.code == codes.OK }

func (r rawResponse) promisesNoEffect() bool {
	return strings.Contains(r.details, "NO_NODE") || strings.Contains(r.details, "TOO_MANY_WAIT")
}

func (r rawResponse) String() string {
	if r.broken != nil {
		return "no status: " + r.broken.Error()
	}
	return strings.TrimSpace(fmt.Sprintf("%v %.150s", r.code, r.message))
}

func newRawClient(address string) rawClient {
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	return rawClient{&http.Client{Transport: transport, Timeout: patience / 4}, address}
}

func (c rawClient) call(method, path, message string) rawResponse {
	frame := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
	// A body that cannot be rewound, so that net/http retries nothing.
	request, err := http.NewRequest(http.MethodPost, "http://"+c.address+"/test.Lines/"+method, io.NopCloser(bytes.NewReader(frame)))
	must(err)
	request.Header = http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}, "Quorate-Path": {path}}
	response, err := c.Do(request)
	if err != nil {
		return rawResponse{code: codes.Unknown, broken: err.(*url.Error).Err}
	}
	defer response.Body.Close()
	body, broken := io.ReadAll(response.Body)

	trailer := func(key string) string { return cmp.Or(response.Trailer.Get(key), response.Header.Get(key)) }
	code, err := strconv.Atoi(trailer("grpc-status"))
	if err != nil {
		return rawResponse{code: codes.Unknown, broken: cmp.Or(broken, io.EOF)}
	}
	text, _ := url.PathUnescape(trailer("grpc-message"))
	details, _ := base64.RawStdEncoding.DecodeString(strings.TrimRight(trailer("grpc-status-details-bin"), "="))
	return rawResponse{code: codes.Code(code), message: text, details: string(details), body: string(body[min(5, len(body)):])}
}
