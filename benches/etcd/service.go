package main

// A plain key-value service on bbolt, with one bucket for each repository. It knows nothing of replication.

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/bbolt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	servicePut = "/bench.KV/Put"
	serviceGet = "/bench.KV/Get"
	snapshots  = "/quorate.snapshot.v1.Snapshots/"
	pathKey    = "quorate-path"

	pathField, importDataField, isLastField = 1, 2, 3 // of the snapshot methods' requests
	resultField                             = 1       // of all responses
	pairField                               = 1       // of a snapshot
	exportChunk                             = 1 << 20
)

type change struct {
	apply     func(*bbolt.Tx) error
	committed chan struct{}
}

type service struct {
	db      *bbolt.DB
	changes chan change
}

// commitGroups commits all changes that arrived during the previous commit in one transaction. bbolt's Batch would add a delay.
func (s *service) commitGroups() {
	for first := range s.changes {
		group := []change{first}
		for range len(s.changes) {
			group = append(group, <-s.changes)
		}
		err := s.db.Update(func(tx *bbolt.Tx) error {
			for _, one := range group {
				if err := one.apply(tx); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			// An error status would promise that nothing has changed, which is unknown after a failed fsync.
			log.Fatal(err)
		}
		for _, one := range group {
			close(one.committed)
		}
	}
}

// write responds when the change is on disk.
func (s *service) write(call grpc.ServerStream, apply func(*bbolt.Tx) error) error {
	committed := make(chan struct{})
	s.changes <- change{apply, committed}
	<-committed
	return call.SendMsg([]byte{})
}

func put(tx *bbolt.Tx, path, pair []byte) error {
	bucket, err := tx.CreateBucketIfNotExists(path)
	if err != nil {
		return err
	}
	return bucket.Put(field(pair, keyField), field(pair, valueField))
}

func replace(tx *bbolt.Tx, path, snapshot []byte) error {
	if tx.Bucket(path) != nil {
		if err := tx.DeleteBucket(path); err != nil {
			return err
		}
	}
	for pair := range fields(snapshot, pairField) {
		if err := put(tx, path, pair); err != nil {
			return err
		}
	}
	return nil
}

// view calls read if the repository exists.
func (s *service) view(path []byte, read func(*bbolt.Bucket)) error {
	return s.db.View(func(tx *bbolt.Tx) error {
		if bucket := tx.Bucket(path); bucket != nil {
			read(bucket)
		}
		return nil
	})
}

func (s *service) handle(_ any, call grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(call)
	var request []byte
	if err := call.RecvMsg(&request); err != nil {
		return err
	}
	switch method {
	case servicePut, serviceGet:
		return s.access(call, request, method == servicePut)
	case snapshots + "Export", snapshots + "Digest":
		return s.export(call, field(request, pathField), method == snapshots+"Digest")
	case snapshots + "Import":
		snapshot := bytes.Clone(field(request, importDataField))
		for !bytes.Equal(field(request, isLastField), []byte{1}) {
			if err := call.RecvMsg(&request); err != nil {
				return err
			}
			snapshot = append(snapshot, field(request, importDataField)...)
		}
		return s.write(call, func(tx *bbolt.Tx) error { return replace(tx, field(request, pathField), snapshot) })
	case snapshots + "Remove":
		return s.write(call, func(tx *bbolt.Tx) error { return replace(tx, field(request, pathField), nil) })
	}
	return status.Error(codes.Unimplemented, method)
}

func (s *service) access(call grpc.ServerStream, request []byte, isPut bool) error {
	path := []byte(strings.Join(metadata.ValueFromIncomingContext(call.Context(), pathKey), ""))
	key := field(request, keyField)
	if len(path) == 0 || len(key) == 0 || len(key) > bbolt.MaxKeySize {
		return status.Error(codes.InvalidArgument, "invalid repository or key")
	}
	if isPut {
		return s.write(call, func(tx *bbolt.Tx) error { return put(tx, path, request) })
	}
	var response []byte
	if err := s.view(path, func(bucket *bbolt.Bucket) { response = appendField(nil, resultField, bucket.Get(key)) }); err != nil {
		return err
	}
	return call.SendMsg(response)
}

// export buffers the snapshot, because a long read transaction would keep bbolt's file from growing.
func (s *service) export(call grpc.ServerStream, path []byte, asDigest bool) error {
	var result []byte
	err := s.view(path, func(bucket *bbolt.Bucket) {
		cursor := bucket.Cursor()
		for key, value := cursor.First(); key != nil; key, value = cursor.Next() {
			result = appendField(result, pairField, pair(key, value))
		}
	})
	if err != nil {
		return err
	}
	if asDigest {
		digest := sha256.Sum256(result)
		result = digest[:]
	}
	for chunk := range slices.Chunk(result, exportChunk) {
		if err := call.SendMsg(appendField(nil, resultField, chunk)); err != nil {
			return err
		}
	}
	return nil
}

// serve runs the service until a signal ends it.
func serve(directory, network, address string) error {
	if err := os.MkdirAll(directory, 0o700); err != nil {
		return err
	}
	// The freelist is rebuilt at startup, and each commit still has its fsyncs.
	db, err := bbolt.Open(filepath.Join(directory, "kv.db"), 0o600, &bbolt.Options{NoFreelistSync: true, InitialMmapSize: 1 << 30})
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(directory, "pid"), fmt.Append(nil, os.Getpid()), 0o600); err != nil {
		return err
	}
	if network == "unix" {
		_ = os.Remove(address)
	}
	listener, err := net.Listen(network, address)
	if err != nil {
		return err
	}
	s := &service{db, make(chan change, manyCallers)}
	go s.commitGroups()
	return grpc.NewServer(grpc.ForceServerCodec(rawCodec{}), grpc.UnknownServiceHandler(s.handle)).Serve(listener)
}
