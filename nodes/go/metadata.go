package quorate

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"unicode"
	"unicode/utf8"

	"google.golang.org/grpc/metadata"
)

const (
	clusterKey        = "quorate-cluster"
	repositoryKey     = "quorate-repository"
	epochKey          = "quorate-epoch"
	primaryKey        = "quorate-primary"
	pathKey           = "quorate-path"
	kindKey           = "quorate-call"
	tokenKey          = "quorate-token"
	primaryAddressKey = "quorate-primary-address"
	primaryLogKey     = "quorate-primary-log"
	replicasKey       = "quorate-replicas"
	copiesKey         = "quorate-copies"
	afterKey          = "quorate-after"
	versionKey        = "quorate-version"
	appliedKey        = "quorate-applied"
	requestIDKey      = "quorate-request-id"
)

// Values of kindKey.
const kindRead, kindWrite = "read", "write"

// An epoch has its era in the upper 26 bits and its number in the lower 37, so later epochs are greater. 0 is none.
type epoch int64

const eraBits, numberBits = 26, 37

func (e epoch) String() string {
	if e == 0 {
		return ""
	}
	return fmt.Sprintf("%d.%d", e>>numberBits, e&(1<<numberBits-1))
}

func parseEpoch(text string) (epoch, error) {
	upper, lower, _ := strings.Cut(text, ".")
	era, eraErr := strconv.ParseUint(upper, 10, eraBits)
	number, numberErr := strconv.ParseUint(lower, 10, numberBits)
	if eraErr != nil || numberErr != nil || era == 0 || number == 0 {
		return 0, fmt.Errorf("%.80q is not an epoch: it must be `era.number`, as 1.5", text)
	}
	return epoch(era<<numberBits | number), nil
}

// A claim says under which epoch and primary a call is made.
type claim struct {
	cluster    string
	repository int64
	epoch      epoch
	primary    string
}

// A replica is another node that should have the writes of a repository.
type replica struct {
	name, target string
}

// A call is a call that has passed the fence.
type call struct {
	claim
	state          *repository
	path           string
	kind           string // kindRead, kindWrite, or empty if the caller does not say
	primaryAddress string
	replicas       []replica // to which a write is forwarded
	copies         int       // how many nodes must apply a write, this one included
	after, version string    // the versions before and after a forwarded write
	sent           metadata.MD
	recvError      atomic.Pointer[error]
	hasWritten     atomic.Bool
}

type callKey struct{}

// parseCall reads the metadata of a call. Its errors have the reason for the refusal.
func (n *Node) parseCall(ctx context.Context) (*call, error) {
	sent, _ := metadata.FromIncomingContext(ctx)
	if len(sent[epochKey]) == 0 {
		return nil, n.refuse(missingEpoch, "the call carries no epoch, and this node requires one")
	}
	d := decoder{sent: sent}
	c := &call{
		claim: claim{cluster: d.name(clusterKey), primary: d.name(primaryKey)},
		path:  d.text(pathKey), kind: d.text(kindKey), primaryAddress: d.text(primaryAddressKey),
		after: d.text(afterKey), version: d.text(versionKey), sent: sent,
	}
	d.demand(c.kind == "" || c.kind == kindRead || c.kind == kindWrite, kindKey, "`read` or `write`")
	var err error
	c.repository, err = strconv.ParseInt(d.text(repositoryKey), 10, 64)
	d.demand(err == nil, repositoryKey, "the number of a repository")
	c.epoch, err = parseEpoch(d.text(epochKey))
	d.demand(err == nil, epochKey, "`era.number`, as 1.5")
	c.copies, err = strconv.Atoi(cmp.Or(d.text(copiesKey), "1"))
	d.demand(err == nil && c.copies > 0, copiesKey, "a number of nodes from 1 on")
	c.replicas = slices.DeleteFunc(d.replicas(), func(to replica) bool { return to.name == n.name })
	log := d.text(primaryLogKey)
	if d.problem != "" {
		return nil, n.refuse(invalidMetadata, d.problem, "problem", d.problem)
	}
	if c.primary == n.name && log != "" && log != n.store.log {
		return nil, n.refuse(dataLost, n.name+" has lost its data: its epoch store is a new one")
	}
	return c, nil
}

// A decoder reads percent-encoded values, and keeps the first problem.
type decoder struct {
	sent    metadata.MD
	problem string
}

func (d *decoder) demand(isValid bool, key, allowed string) {
	if !isValid && d.problem == "" {
		d.problem = fmt.Sprintf("%s is %.80q, but must be %s", key, strings.Join(d.sent[key], ","), allowed)
	}
}

func (d *decoder) decode(key, text string) string {
	plain, err := url.PathUnescape(text)
	d.demand(err == nil && utf8.ValidString(plain), key, "percent-encoded UTF-8")
	return plain
}

// text returns the value of a key, or nothing if the call does not carry it.
func (d *decoder) text(key string) string {
	d.demand(len(d.sent[key]) <= 1, key, "a single value")
	return d.decode(key, strings.Join(d.sent[key], ""))
}

// name returns a value that the call must have.
func (d *decoder) name(key string) string {
	name := d.text(key)
	isValid := name != "" && utf8.RuneCountInString(name) <= 255 && !strings.ContainsFunc(name, unicode.IsControl)
	d.demand(isValid, key, "1 to 255 characters, and no control characters")
	return name
}

func (d *decoder) replicas() (replicas []replica) {
	// Names and addresses are encoded one by one, because they may have commas.
	for pair := range strings.SplitSeq(strings.Join(d.sent[replicasKey], ","), ",") {
		if pair == "" {
			continue
		}
		name, target, _ := strings.Cut(pair, "=")
		to := replica{d.decode(replicasKey, name), d.decode(replicasKey, target)}
		isKnown := slices.ContainsFunc(replicas, func(known replica) bool { return known.name == to.name })
		d.demand(to.name != "" && to.target != "" && !isKnown, replicasKey, "different names with their addresses, as g2=10.0.0.2:2305")
		replicas = append(replicas, to)
	}
	return replicas
}
