package main

// Raw protobuf messages, so that all systems get the same client and nothing has to be generated.

import (
	"bytes"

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

// field returns the first value of a field, or nil. Numbers stay encoded.
func field(message []byte, wanted protowire.Number) []byte {
	for {
		number, kind, length := protowire.ConsumeField(message)
		if length < 0 {
			return nil
		}
		if number == wanted {
			value := message[protowire.SizeTag(number):length]
			if kind == protowire.BytesType {
				value, _ = protowire.ConsumeBytes(value)
			}
			return value
		}
		message = message[length:]
	}
}
