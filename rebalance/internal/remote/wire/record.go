package wire

import (
	"slices"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
)

// Records asks for a [Record] of each bucket.
type Records struct {
	// Brief asks the agent to omit each replication's log of recent events (its flight recorder).
	Brief bool `json:"brief,omitempty"`
}

// Record is the status of a bucket's replications into an agent's node.
type Record struct {
	Bucket string `json:"bucket"`
	// Status is the status with its errors removed. Errors holds the last error of each entry in
	// Status.Links, or nil if that link has none.
	Status dcp.Status      `json:"status"`
	Errors []*errdata.Data `json:"errors,omitempty"`
	// Flights holds the latest control frames and state changes of each replication connection, in
	// the same order as Status.Links.
	Flights [][]dcp.FlightEvent `json:"flights,omitempty"`
	// Error is the reason why the other fields are missing.
	Error *errdata.Data `json:"error,omitempty"`
}

// EncodeRecord converts a bucket's replication status to a [Record], which can be sent as JSON. If
// the status could not be read, the caller passes the error, which is stored in the record.
func EncodeRecord(bucket string, status dcp.Status, flights [][]dcp.FlightEvent, err error, errs *errdata.Codecs) Record {
	r := Record{Bucket: bucket, Status: status, Flights: flights, Error: errs.Encode(err)}
	r.Status.Links = slices.Clone(status.Links)
	for i := range r.Status.Links {
		r.Errors = append(r.Errors, errs.Encode(r.Status.Links[i].LastError))
		r.Status.Links[i].LastError = nil
	}
	return r
}

// Decode is the reverse of [EncodeRecord]. The result flights always has exactly one entry for each
// entry of status.Links, even if the agent has sent more or fewer flight recorders.
func (r *Record) Decode(errs *errdata.Codecs) (status dcp.Status, flights [][]dcp.FlightEvent, err error) {
	status, flights = r.Status, make([][]dcp.FlightEvent, len(r.Status.Links))
	copy(flights, r.Flights)
	for i := range status.Links {
		if i < len(r.Errors) {
			status.Links[i].LastError = errs.Decode(r.Errors[i])
		}
	}
	return status, flights, errs.Decode(r.Error)
}
