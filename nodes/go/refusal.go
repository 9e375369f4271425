package quorate

import (
	"errors"
	"slices"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Reasons of refusals.
const (
	staleEpoch      = "STALE_EPOCH"
	primaryConflict = "PRIMARY_CONFLICT"
	foreignCluster  = "FOREIGN_CLUSTER"
	missingEpoch    = "MISSING_EPOCH"
	invalidMetadata = "INVALID_METADATA"
	notPrimary      = "NOT_PRIMARY"
	outdatedReplica = "OUTDATED_REPLICA"
	invalidToken    = "INVALID_TOKEN"
	dataLost        = "DATA_LOST"
	tooFewReplicas  = "TOO_FEW_REPLICAS"
	notCaughtUp     = "NOT_CAUGHT_UP"
	held            = "HELD"
	diskFailed      = "DISK_FAILED"
)

// refusedBy is the detail with the name of the node that refused a call.
const refusedBy = "refused_by"

// A refusal is the error of a call that had no effect. The router repeats the call if it knows by whom it was refused.
type refusal struct {
	message string
	info    *errdetails.ErrorInfo
}

// refuse creates a refusal by this node. Pairs are further details, each a key and its value.
func (n *Node) refuse(reason, message string, pairs ...string) error {
	details := map[string]string{refusedBy: n.name}
	for pair := range slices.Chunk(pairs, 2) {
		details[pair[0]] = pair[1]
	}
	return &refusal{message, &errdetails.ErrorInfo{Reason: reason, Domain: "quorate", Metadata: details}}
}

func (r *refusal) Error() string { return r.message }

// GRPCStatus makes the refusal the status of its call.
func (r *refusal) GRPCStatus() *status.Status {
	code := codes.FailedPrecondition
	switch r.info.Reason {
	case invalidToken:
		code = codes.Unauthenticated
	case dataLost, tooFewReplicas, notCaughtUp, held, diskFailed:
		code = codes.Unavailable // The same call can succeed later.
	}
	detailed, _ := status.New(code, r.message).WithDetails(r.info) // Fails only for the code OK.
	return detailed
}

// afterEffect changes a refusal into that of a call that has changed data already, so that the router does not repeat it.
func afterEffect(err error) error {
	if refused, ok := errors.AsType[*refusal](err); ok {
		delete(refused.info.Metadata, refusedBy)
	}
	return err
}
