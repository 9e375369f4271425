package rig

import (
	"errors"
	"fmt"
	"net"
	"syscall"
)

// FirstPort is where the ports of a reserved host begin. It is below the ephemeral range, so no outgoing connection takes the port of a
// process that is down.
const FirstPort = 26100

// A Host is an IP address.
type Host string

// Address returns host:port.
func (h Host) Address(port int) string { return fmt.Sprint(h, ":", port) }

// ReserveLoopback returns a loopback address that no other rig gets until its release, so its ports need no probing.
func ReserveLoopback() (host Host, release func(), err error) {
	for number := 1; number < 255; number++ {
		host = Host(fmt.Sprint("127.78.0.", number))
		// The listener is the lock. The kernel releases it even if this program is killed.
		lock, err := net.Listen("tcp", host.Address(FirstPort-1))
		if err == nil {
			return host, func() { lock.Close() }, nil
		} else if !errors.Is(err, syscall.EADDRINUSE) {
			return "", nil, err
		}
	}
	return "", nil, fmt.Errorf("port %d is taken on all of 127.78.0.0/24", FirstPort-1)
}
