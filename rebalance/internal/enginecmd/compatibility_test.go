package enginecmd

import (
	"reflect"
	"testing"

	"github.com/shearpin/shearpin/test/support/wiretest"
)

// Managers and agents of neighbouring releases understand each other.
func TestCommandsOfOlderReleasesCanBeDecoded(t *testing.T) {
	var messages []wiretest.Message
	for _, k := range Kinds {
		messages = append(messages, wiretest.Of(k.Name, reflect.Zero(k.of).Interface()),
			wiretest.Of(k.Name+"/answer", reflect.Zero(k.answer).Interface()))
	}
	wiretest.Check(t, "../../testdata/protocol/1/commands.txt", messages)
}
