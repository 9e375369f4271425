package rig

// Raw protobuf messages, so that no client has to be generated.

import (
	"bytes"

	"google.golang.org/protobuf/encoding/protowire"
)

// RawCodec sends a []byte, and receives into a *[]byte.
type RawCodec struct{}

func (RawCodec) Name() string                        { return "proto" }
func (RawCodec) Marshal(message any) ([]byte, error) { return message.([]byte), nil }
func (RawCodec) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = bytes.Clone(data)
	return nil
}

// AppendField appends bytes, a string or a message.
func AppendField(message []byte, number protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(message, number, protowire.BytesType), value)
}

// Field returns the first value of a field, or nil. Numbers stay encoded.
func Field(message []byte, wanted protowire.Number) []byte {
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
