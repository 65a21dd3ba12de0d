package kvnode

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file has the parameters of a bucket that CREATE_BUCKET sets, SET_PARAM changes
// and STAT reports.

// parameter describes a bucket parameter. A valid value is either one of choices, or a number no
// smaller than least.
type parameter struct {
	initial string
	choices []string
	least   int64
	// fraction means that the value is a number from 0 to 1, rather than an integer.
	fraction bool
	// only, if set, restricts the parameter to buckets of that type.
	only string
	// fixed means that SET_PARAM can't change it.
	fixed bool
	// since80 means that engines before 8.0 don't have this parameter.
	since80 bool
}

// durabilityLevels are in the order of their numbers in the protocol.
var durabilityLevels = []string{"none", "majority", "majority_and_persist_on_master", "persist_to_majority"}

var parameters = map[string]parameter{
	"max_ttl":                  {initial: "0"},
	"durability_min_level":     {initial: "none", choices: durabilityLevels},
	"compression_mode":         {initial: "passive", choices: []string{"off", "passive", "active"}},
	"conflict_resolution_type": {initial: "seqno", choices: []string{"seqno", "lww"}, fixed: true},
	casStrategy:                {initial: "ignore", choices: []string{"ignore", "error"}, fixed: true, since80: true},
	purgeAge:                   {initial: "60", least: -1, only: "ephemeral"},
	purgeInterval:              {initial: "60", only: "ephemeral"},
	lowWatermark:               {initial: "0.75", fraction: true, only: "ephemeral"},
	highWatermark:              {initial: "0.85", fraction: true, only: "ephemeral"},
	// These parameters are reported by STAT, but have no effect.
	"persistent_metadata_purge_age":  {initial: "259200", least: 60, only: "persistent"},
	"durability_impossible_fallback": {initial: "disabled", choices: []string{"disabled", "fallback_to_master_ack"}},
}

func (p parameter) allows(value string) bool {
	if p.choices != nil {
		return slices.Contains(p.choices, value)
	}
	if p.fraction {
		n, err := strconv.ParseFloat(value, 64)
		return err == nil && n >= 0 && n <= 1
	}
	n, err := strconv.ParseInt(value, 10, 64)
	return err == nil && n >= p.least && n <= math.MaxInt32
}

func (p parameter) appliesTo(b *bucket) bool {
	if p.since80 && b.node.opts.Version == Version72 {
		return false
	}
	return p.only == "" || b.ephemeral == (p.only == "ephemeral")
}

// parameterValues are a bucket's parameters. They are replaced as a whole, and never modified.
type parameterValues struct {
	given map[string]string
	// The fields below cache parsed values from the map above, because every write needs them.
	maxTTL        uint32
	minDurability mcbp.DurabilityLevel
	inflate, lww  bool
}

func (p *parameterValues) text(key string) string {
	return cmp.Or(p.given[key], parameters[key].initial)
}

func (p *parameterValues) number(key string) int64 {
	n, _ := strconv.ParseInt(p.text(key), 10, 64) // it was checked when it was set
	return n
}

var noParameters parameterValues

func (b *bucket) parameters() *parameterValues { return cmp.Or(b.values.Load(), &noParameters) }

func (b *bucket) useParameters(given map[string]string) {
	p := &parameterValues{given: given}
	p.maxTTL = uint32(p.number("max_ttl"))
	p.minDurability = mcbp.DurabilityLevel(max(slices.Index(durabilityLevels, p.text("durability_min_level")), 0))
	p.inflate, p.lww = p.text("compression_mode") == "off", p.text("conflict_resolution_type") == "lww"
	b.values.Store(p)
}

// saveParameters applies the given parameters and stores them in the bucket's file. The caller
// holds b.admin.
//
// A real engine gets the parameters again from CREATE_BUCKET after a restart. This node has to
// store them, because it reopens its buckets by itself unless [Options].BucketsOnDemand is set.
func (b *bucket) saveParameters(given map[string]string) mcbp.Status {
	if b.flusher != nil {
		if err := b.changeSettings(func(s *storedSettings) { s.storedParameters = storeParameters(given) }); err != nil {
			b.node.log.Error("settings_not_saved", "bucket", b.name, "err", err)
			return mcbp.StatusTemporaryFailure
		}
	}
	b.useParameters(given)
	return mcbp.StatusSuccess
}

// storedParameters is the form in which a bucket's parameters are stored in its file. MaxTTL
// overrides its entry in Parameters, and so always has to be written. Inflate is only read: the
// oldest files have no Parameters.
type storedParameters struct {
	Parameters map[string]string `json:"parameters,omitempty"`
	MaxTTL     int64             `json:"max_ttl,omitempty"`
	Inflate    bool              `json:"inflate,omitempty"`
}

func storeParameters(given map[string]string) storedParameters {
	p := parameterValues{given: given}
	return storedParameters{Parameters: given, MaxTTL: p.number("max_ttl")}
}

func (s storedParameters) load() map[string]string {
	given := withParameter(s.Parameters, "max_ttl", strconv.FormatInt(s.MaxTTL, 10))
	if s.Inflate {
		given["compression_mode"] = "off"
	}
	return given
}

func withParameter(given map[string]string, key, value string) map[string]string {
	next := map[string]string{}
	maps.Copy(next, given)
	next[key] = value
	return next
}

// setParam answers SET_PARAM. A new quota is not stored on disk, so it only lasts until the node
// restarts. Any other parameter is stored, and lasts until a CREATE_BUCKET supplies new parameters.
func (c *conn) setParam(b *bucket, f mcbp.Frame) *mcbp.Packet {
	const flush = 1 // the category
	if f.ExtrasLen() != 4 || binary.BigEndian.Uint32(f.Extras()) != flush {
		return c.answer(f, mcbp.StatusInvalid)
	}
	return c.answer(f, b.setParameter(string(f.Key()), string(f.Value())))
}

func (b *bucket) setParameter(key, value string) mcbp.Status {
	if key == "max_size" {
		quota, err := strconv.ParseInt(value, 10, 64)
		if err != nil || quota <= 0 || quota > maxQuota {
			return mcbp.StatusInvalid
		}
		b.changeQuota(quota)
		return mcbp.StatusSuccess
	}
	needsDisk := slices.Index(durabilityLevels, value) > int(mcbp.DurabilityMajority)
	if p, known := parameters[key]; !known || p.fixed || !p.appliesTo(b) || !p.allows(value) || (needsDisk && b.ephemeral) {
		return mcbp.StatusInvalid
	}
	b.admin.Lock()
	defer b.admin.Unlock()
	if key == purgeInterval || (key == purgeAge && value == "-1") {
		b.reclaimer.isPurgerOff.Store(key == purgeAge)
	}
	return b.saveParameters(withParameter(b.parameters().given, key, value))
}

var parameterNames = slices.Sorted(maps.Keys(parameters))

func (s stats) parameters(b *bucket) {
	values := b.parameters()
	for _, key := range parameterNames {
		if parameters[key].appliesTo(b) {
			s.add("ep_"+key, values.text(key))
		}
	}
}

// raiseDurability raises a write's durability requirement, asked, to the bucket's minimum level.
// asked may be nil.
func (b *bucket) raiseDurability(asked *mcbp.Durability, op mcbp.Opcode) *mcbp.Durability {
	least := b.parameters().minDurability
	if least == 0 || !mayBeDurable(nonQuietOpcode(op)) {
		return asked
	}
	raised := *cmp.Or(asked, &mcbp.Durability{})
	raised.Level = max(raised.Level, least)
	return &raised
}

// limitExpiry applies the maximum TTL of a document's collection, or else that of the bucket.
func (v *vbucket) limitExpiry(it *item, now func() time.Time) {
	limit, open := maxTTL{true, v.bucket.parameters().maxTTL}, v.open()
	if at, known := open.find(collectionOf(it.key)); known && open.collections[at].ttl.set {
		limit = open.collections[at].ttl
	}
	if limit.seconds != 0 && !it.deleted {
		it.expiry = limit.limit(it.expiry, now())
	}
}
