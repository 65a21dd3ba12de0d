package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/client"
)

// These types hold the flags --if-not-exists and --if-exists, which make commands safe to repeat. A
// command with such a flag sends its request as usual. If the manager refuses, the flag decides
// whether that counts as success. Checking first whether the object exists would race with other
// commands that create or delete it.
type (
	creation struct {
		IfNotExists bool `help:"Succeed if it already exists with the settings that you give. If it has others, fail and name them."`
	}
	deletion struct {
		IfExists bool `help:"Succeed if it doesn't exist."`
	}
)

// mayExist reports whether --if-not-exists is set, and a failed create may have been refused
// because the object already exists.
func (c creation) mayExist(err error) bool {
	return c.IfNotExists && hasCode(err, client.CodeExists)
}

// isGone reports whether a failed delete counts as success. It does if --if-exists is set, and the
// error says that the object doesn't exist.
func (d deletion) isGone(err error) bool {
	p, ok := errors.AsType[*client.Problem](err)
	return d.IfExists && ok && p.Field != "path" && (p.Code == client.CodeNotFound || p.Code == client.CodeUnknownNode)
}

// isAbsent reports whether a delete that the manager has refused counts as success, because
// --if-exists is set and the object doesn't exist.
//
// Usually the manager's error says so: see [deletion.isGone]. But a manager that is busy with
// another operation refuses without looking for the object. In that case isAbsent uses the callback
// to look it up, and returns false if the lookup fails.
func (d deletion) isAbsent(refusal error, exists func() (bool, error)) bool {
	if !d.IfExists || !slices.ContainsFunc(busyCodes, func(code string) bool { return hasCode(refusal, code) }) {
		return d.isGone(refusal)
	}
	found, err := exists()
	return err == nil && !found
}

// busyCodes are the error codes that a manager returns while it is busy with another operation.
var busyCodes = []string{client.CodeRunning, client.CodeFailover, client.CodeMembers}

// differences are the settings in which an existing object differs from the command line.
type differences []string

func (d *differences) compare(setting, has, given string) {
	if has != given {
		*d = append(*d, fmt.Sprintf("%s %s instead of %s", setting, cmp.Or(has, "none"), cmp.Or(given, "none")))
	}
}

// refusal returns an error that lists the differences, or nil if there are none. The argument
// object names the object in that error, as in "node n3".
func (d differences) refusal(object string) error {
	if len(d) == 0 {
		return nil
	}
	return &client.Problem{Code: client.CodeExists, Text: fmt.Sprintf("%s exists, but has %s", object, strings.Join(d, "; "))}
}
