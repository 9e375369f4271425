// The service of ../../libraries.go with grpc-go: service DIRECTORY SITUATION
package main

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"log"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
)

const grace = 300 * time.Millisecond

type rawCodec struct{}

func (rawCodec) Name() string                        { return "proto" }
func (rawCodec) Marshal(message any) ([]byte, error) { return message.([]byte), nil }

func (rawCodec) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = bytes.Clone(data)
	return nil
}

func hold(file, point string) {
	for _, err := os.Stat(file + point); err == nil; _, err = os.Stat(file + point) {
		_ = os.WriteFile(file+".held", nil, 0o600)
		time.Sleep(20 * time.Millisecond)
	}
}

func appendLine(file string, request []byte) ([]byte, error) {
	end := bytes.IndexByte(request, '\n') + 1
	hold(file, ".before")
	defer hold(file, ".after")
	lines, err := os.OpenFile(file, os.O_APPEND|os.O_CREATE|os.O_WRONLY|os.O_SYNC, 0o600)
	if err != nil {
		return nil, err
	}
	_, err = lines.Write(request[:end])
	return request[end:], errors.Join(err, lines.Close())
}

func get(file string, _ []byte) ([]byte, error) {
	lines, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return lines, err
}

func method(name string, handle func(file string, request []byte) ([]byte, error)) grpc.MethodDesc {
	return grpc.MethodDesc{MethodName: name, Handler: func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		var request []byte
		if err := decode(&request); err != nil {
			return nil, err
		}
		return handle(filepath.Join(os.Args[1], metadata.ValueFromIncomingContext(ctx, "quorate-path")[0]), request)
	}}
}

func main() {
	situation := os.Args[2]
	limits := map[string][]grpc.ServerOption{
		"size":        {grpc.MaxRecvMsgSize(64 << 10), grpc.MaxSendMsgSize(16 << 10)},
		"age":         {grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionAge: 2 * time.Second, MaxConnectionAgeGrace: grace})},
		"concurrency": {grpc.MaxConcurrentStreams(2)},
	}
	server := grpc.NewServer(append(limits[situation], grpc.ForceServerCodec(rawCodec{}), grpc.WaitForHandlers(true))...)
	server.RegisterService(&grpc.ServiceDesc{ServiceName: "test.Lines", Methods: []grpc.MethodDesc{method("Append", appendLine), method("Get", get)}}, nil)

	stopping, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()
	context.AfterFunc(stopping, func() {
		if situation == "immediate" {
			server.Stop()
			return
		}
		time.AfterFunc(grace, server.Stop)
		server.GracefulStop()
	})

	listener, err := net.Listen("tcp", "127.0.0.1:5051")
	if err == nil {
		err = server.Serve(listener)
	}
	if err != nil {
		log.Fatal(err)
	}
}
