package main

// Raw protobuf messages, so that all systems get the same client and nothing has to be generated.

import (
	"bytes"
	"iter"

	"google.golang.org/protobuf/encoding/protowire"
)

// The fields of etcd's PutRequest and RangeRequest, which the service uses too.
const keyField, valueField = 1, 2

// rawCodec sends a []byte, and receives into a *[]byte.
type rawCodec struct{}

func (rawCodec) Name() string                        { return "proto" }
func (rawCodec) Marshal(message any) ([]byte, error) { return message.([]byte), nil }
func (rawCodec) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = bytes.Clone(data)
	return nil
}

func appendField(message []byte, number protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(message, number, protowire.BytesType), value)
}

func pair(key, value []byte) []byte {
	return appendField(appendField(nil, keyField, key), valueField, value)
}

// fields yields each value of a field. Numbers stay encoded.
func fields(message []byte, wanted protowire.Number) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for rest := message; ; {
			number, kind, length := protowire.ConsumeField(rest)
			if length < 0 {
				return
			}
			value := rest[protowire.SizeTag(number):length]
			if kind == protowire.BytesType {
				value, _ = protowire.ConsumeBytes(value)
			}
			if number == wanted && !yield(value) {
				return
			}
			rest = rest[length:]
		}
	}
}

// field returns the first value of a field, or nil.
func field(message []byte, number protowire.Number) []byte {
	for value := range fields(message, number) {
		return value
	}
	return nil
}
