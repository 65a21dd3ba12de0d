package wire

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/backlog"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/test/support/wiretest"
)

// requests has the arguments and answers of the requests that are not commands.
var requests = map[string][]any{
	HelloRequest: {Hello{}, Welcome{}}, BeatRequest: {Beat{}, Report{}},
	DirectoryRequest: {Directory{}},
	StartRequest:     {Start{}, Started{}}, EndRequest: {End{}, Ended{}},
	RecordsRequest: {Records{}, Record{}}, CountRequest: {Count{}}, NodeRequest: {NodeChange{}},
	ExchangeRequest: {Order{}}, TreeRequest: {End{}, Branch{}},
	RecallRequest: {End{}, Mirror{}}, MirrorRequest: {Mirror{}},
	ArmRequest: {Arm{}}, LiftRequest: {Lift{}},
	ExpectRequest: {Expect{}}, DemoteRequest: {Demote{}, Demoted{}}, LeaveRequest: {},
	ProbeRequest: {Probe{}, Probed{}}, ReachRequest: {Probe{}, Probed{}},
	UsersRequest: {Users{}, UsersSet{}}, LogRequest: {Log{}, LogTail{}},
	SaveRequest: {workercmd.Save{}, workercmd.Saved{}}, HandoverRequest: {handover.Answer{}}, StallsRequest: {backlog.Stalls{}},
}

// Managers and agents of neighbouring releases talk to each other.
func TestMessagesOfOlderReleasesCanBeDecoded(t *testing.T) {
	messages := []wiretest.Message{wiretest.Of("request", Request{}), wiretest.Of("answer", Answer{})}
	messages = append(messages, wiretest.Of("events", Events{}), wiretest.Of("events_answer", Event{})) // lines of an exchange
	source, err := os.ReadFile("request.go")
	require.NoError(t, err)
	for _, constant := range regexp.MustCompile(`Request += "(\w+)"`).FindAllStringSubmatch(string(source), -1) {
		types, known := requests[constant[1]]
		assert.True(t, known, "%s is missing in this test", constant[1])
		for i, like := range types {
			messages = append(messages, wiretest.Of(constant[1]+[]string{"", "_answer"}[i], like))
		}
	}
	for _, c := range workercmd.Specs {
		if c.Name == batchName {
			messages = append(messages,
				wiretest.Of(c.Name, batch[json.RawMessage]{}), wiretest.Of(c.Name+"_answer", []Result[json.RawMessage]{}))
			continue
		}
		messages = append(messages, wiretest.Of(c.Name, c.Command))
		if c.Answer != nil {
			messages = append(messages, wiretest.Of(c.Name+"_answer", c.Answer))
		}
	}
	messages = append(messages,
		wiretest.Message{Name: "query_answer_packed", Example: Pack(someCopies()), Read: func(text []byte) (any, error) {
			copies, err := DecodeValue(workercmd.Query{}, text)
			return Pack(copies), err
		}})
	for _, codec := range errs.Known {
		messages = append(messages, errorMessage(t, codec))
	}
	for protocol := OldestProtocol; protocol <= Protocol; protocol++ {
		wiretest.Check(t, fmt.Sprintf("../../../testdata/protocol/%d/messages.txt", protocol), messages)
	}
}

// errorMessage is an error with a cause, if it can have one. Its wording is not part of the
// protocol.
func errorMessage(t *testing.T, codec errdata.Codec) wiretest.Message {
	t.Helper()
	var example error
	for _, fields := range []string{`{}`, `1`, `"text"`, `[1]`} {
		if err, failed := codec.Decode(json.RawMessage(fields), []error{context.Canceled}); failed == nil {
			example = err
			break
		}
	}
	require.Error(t, example, codec.Code)
	if v := reflect.ValueOf(example); v.Kind() == reflect.Pointer {
		wiretest.Fill(example)
	}
	return wiretest.Message{Name: "error_" + codec.Code, Example: wordless(errs.Encode(example)), Read: func(text []byte) (any, error) {
		var data *errdata.Data
		err := json.Unmarshal(text, &data)
		return wordless(errs.Encode(errs.Decode(data))), err
	}}
}

func wordless(data *errdata.Data) *errdata.Data {
	data.Text = ""
	for _, cause := range data.Causes {
		wordless(cause)
	}
	return data
}
