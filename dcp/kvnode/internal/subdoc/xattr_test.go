package subdoc

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// attributes are a section of extended attributes as an engine encodes it.
const attributes = "\x00\x00\x00\x1b" + "\x00\x00\x00\x0b_s\x00{\"a\":1}\x00" + "\x00\x00\x00\x08user\x00[]\x00"

func TestXattrsConvertBetweenSectionAndJSONObject(t *testing.T) {
	section, body, ok := SplitXattrs([]byte(attributes + "body"))
	require.True(t, ok)
	assert.Equal(t, attributes, string(section))
	assert.Equal(t, "body", string(body))
	assert.Equal(t, []string{"_s", "user"}, XattrKeys(section))

	object := XattrObject(section)
	assert.JSONEq(t, `{"_s":{"a":1},"user":[]}`, string(object))
	section, ok = XattrSection([]byte(` { "user" : [ ], "_s":{"a":1} }`))
	assert.True(t, ok)
	assert.Equal(t, attributes, string(section))

	system := SystemXattrs(section)
	assert.Equal(t, []string{"_s"}, XattrKeys(system))
	assert.JSONEq(t, `{"_s":{"a":1}}`, string(XattrObject(system)))

	none, ok := XattrSection([]byte("{}"))
	assert.True(t, ok)
	assert.Empty(t, none)
	assert.Equal(t, "{}", string(XattrObject(nil)))
}

func TestDamagedXattrSection(t *testing.T) {
	for _, value := range []string{"", "\x00\x00\x00", "\x00\x00\x00\x01", "\xff\xff\xff\xffabc"} {
		_, _, ok := SplitXattrs([]byte(value))
		assert.False(t, ok, "%q", value)
	}
	for _, section := range []string{"\x00\x00\x00\x04\xff\xff\xff\xff", "\x00\x00\x00\x06\x00\x00\x00\x02a\x00"} {
		assert.Empty(t, XattrKeys([]byte(section)), "%q", section)
	}
}
