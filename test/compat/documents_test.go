//go:build long

package compat

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// levels are the names of the durability levels.
var levels = map[string]mcbp.DurabilityLevel{
	"majority": mcbp.DurabilityMajority, "persist-active": mcbp.DurabilityMajorityAndPersist, "persist": mcbp.DurabilityPersistToMajority,
	"unanswered": mcbp.DurabilityMajority,
}

// testTimeout is the timeout of a durable write that gets no answer because a replica is missing.
const testTimeout = time.Second

// durable are the features that clients negotiate for durable writes.
var durable = []mcbp.Feature{
	mcbp.FeatureMutationSeqno, mcbp.FeatureXerror, mcbp.FeatureSelectBucket,
	mcbp.FeatureJSON, mcbp.FeatureAltRequest, mcbp.FeatureSyncReplication,
}

// documents writes and reads like a client, one command per line, and returns statuses and values:
//
//	set VB KEY VALUE [majority|persist-active|persist|unanswered|expires]
//	delete VB KEY
//	get VB KEY
//	active VB NODE...
func (s *session) documents(bucket, lines string) string {
	ctx, cancel := context.WithTimeout(s.t.Context(), within)
	defer cancel()
	var nodes []*kv.Client
	for _, name := range slices.Sorted(maps.Keys(s.processes)) {
		if p := s.processes[name]; slices.Contains(p.cmd.Args, "kvnode") && p.cmd.ProcessState == nil {
			client, err := kv.Connect(ctx, kv.Endpoint{Node: name, Addr: s.known["$"+name]}, bucket)
			if errors.Is(err, mcbp.StatusKeyNotFound) {
				continue // the bucket is not on this node
			}
			require.NoError(s.t, err)
			defer client.Close()
			_, err = client.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpHello, Key: []byte("client"), Value: mcbp.AppendFeatures(nil, durable)})
			require.NoError(s.t, err)
			nodes = append(nodes, client)
		}
	}
	var output strings.Builder
	for line := range strings.Lines(lines) {
		words := strings.Fields(line)
		vb, err := strconv.ParseUint(words[1], 10, 16)
		require.NoError(s.t, err)
		status := error(mcbp.StatusNotMyVBucket)
		var value []byte
		for _, node := range nodes {
			if value, status = document(ctx, node, words[0], uint16(vb), words[2:]); !errors.Is(status, mcbp.StatusNotMyVBucket) {
				break
			}
		}
		output.WriteString(strings.TrimSpace(line) + ": ")
		if errors.Is(status, context.DeadlineExceeded) {
			output.WriteString("no answer\n")
			continue
		}
		code := mcbp.StatusSuccess
		if status != nil && !errors.As(status, &code) {
			require.NoError(s.t, status)
		}
		output.WriteString(strings.TrimSpace(fmt.Sprintf("%#02x %s", uint16(code), value)) + "\n")
	}
	return output.String()
}

func document(ctx context.Context, node *kv.Client, do string, vb uint16, words []string) ([]byte, error) {
	switch do {
	case "get":
		item, err := node.Get(ctx, vb, words[0])
		return item.Value, err
	case "active":
		return nil, node.SetVBucket(ctx, vb, mcbp.VBucketActive, [][]string{words})
	case "delete":
		_, err := node.Delete(ctx, vb, words[0], 0)
		return nil, err
	}
	p := mcbp.Packet{
		Opcode: mcbp.OpSet, VBucket: vb, Extras: binary.BigEndian.AppendUint32(nil, flags), Key: []byte(words[0]), Value: []byte(words[1]),
	}
	how := append(words, "")[2]
	if how == "expires" {
		p.Extras = binary.BigEndian.AppendUint32(p.Extras, expiry)
	} else {
		p.Extras = append(p.Extras, 0, 0, 0, 0)
	}
	if level := levels[how]; level != 0 {
		p.Magic, p.FramingExtras = mcbp.MagicFramingRequest, mcbp.Durability{Level: level}.AppendInfo(nil)
	}
	if how == "unanswered" {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, testTimeout)
		defer cancel()
	}
	answer, err := node.Do(ctx, &p)
	if err == nil && answer.Status() != mcbp.StatusSuccess {
		err = answer.Status()
	}
	return nil, err
}
