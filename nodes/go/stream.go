package quorate

import (
	"context"
	"io"

	"google.golang.org/grpc"
)

// A requestStream is a stream that has passed the fence. It records in its call that the request broke off, because the service may
// take an error of Recv for the end.
type requestStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s *requestStream) Context() context.Context { return s.ctx }

func (s *requestStream) RecvMsg(message any) error {
	err := s.ServerStream.RecvMsg(message)
	if err != nil && err != io.EOF {
		if c, noCall := callOf(s.ctx); noCall == nil {
			c.recvError.CompareAndSwap(nil, new(err))
		}
	}
	return err
}

// brokenOff returns the error with which the request stream broke off, if it has.
func (c *call) brokenOff() error {
	if err := c.recvError.Load(); err != nil {
		return *err
	}
	return nil
}

// A forwardedStream is a stream to another node. Once its context has ended it does not send its end, which could overtake the
// cancellation and make a part of the request look complete.
type forwardedStream struct {
	grpc.ClientStream
	ctx context.Context
}

func (s *forwardedStream) CloseSend() error {
	if s.ctx.Err() != nil {
		return nil // RecvMsg returns the error.
	}
	return s.ClientStream.CloseSend()
}
