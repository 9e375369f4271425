package main

import (
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// A pace slows clients down to save CPU, except right before a fault.
type pace struct{ rushUntil atomic.Int64 }

func (p *pace) pause(random *rand.Rand) {
	time.Sleep(time.Millisecond)
	for range random.IntN(20) {
		if int64(now()) > p.rushUntil.Load() {
			time.Sleep(tick / 4)
		}
	}
}

func (p *pace) rush() {
	p.rushUntil.Store(int64(now() + tick))
	time.Sleep(tick / 2)
}
