package textfile_test

import (
	"os"
	"path/filepath"
	"testing"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/textfile"
)

// inUTF16 encodes text the way Windows does.
func inUTF16(text string, bigEndian bool) string {
	var data []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		if high, low := byte(unit>>8), byte(unit); bigEndian {
			data = append(data, high, low)
		} else {
			data = append(data, low, high)
		}
	}
	return string(data)
}

func TestAllEncodingsDecodeToTheSameText(t *testing.T) {
	const text = "name: Žofie 🙂\n"
	for name, saved := range map[string]string{
		"UTF-8":                           text,
		"UTF-8 with a byte-order mark":    "\ufeff" + text,
		"UTF-16LE with a byte-order mark": inUTF16("\ufeff"+text, false),
		"UTF-16BE with a byte-order mark": inUTF16("\ufeff"+text, true),
	} {
		decoded, err := textfile.Decode([]byte(saved))
		if assert.NoError(t, err, name) {
			assert.Equal(t, text, string(decoded), name)
		}
	}
	empty, err := textfile.Decode(nil)
	require.NoError(t, err)
	assert.Empty(t, empty)
}

func TestInvalidTextIsRefusedWithItsPosition(t *testing.T) {
	for saved, want := range map[string]string{
		"a: b\nžä: Caf\xe9\n":  "line 2, character 8: byte 0xe9 is not UTF-8: save the file as UTF-8",
		"a\x81":                "line 1, character 2: byte 0x81 is not UTF-8: save the file as UTF-8",
		"abc\n\x00":            "line 2, character 1: a zero byte: save the file as UTF-8 text",
		inUTF16("a: b", false): "line 1, character 2: a zero byte: save the file as UTF-8 text",
	} {
		_, err := textfile.Decode([]byte(saved))
		var at *textfile.Error
		require.ErrorAs(t, err, &at)
		assert.EqualError(t, err, want)
	}
}

func TestReadEnforcesSizeLimit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	require.NoError(t, os.WriteFile(path, []byte("12345"), 0o600))
	text, err := textfile.Read(path, 5)
	require.NoError(t, err)
	assert.Equal(t, "12345", string(text))
	_, err = textfile.Read(path, 4)
	assert.ErrorContains(t, err, "is larger than 4 bytes")
	_, err = textfile.Read(path+"x", 4)
	assert.ErrorIs(t, err, os.ErrNotExist)
}

func TestJSONErrorsIncludePosition(t *testing.T) {
	for text, want := range map[string]string{
		"{\n  \"a\":\u00a01}": `line 2, character 7: unexpected character '\u00a0'`,
		"{\n  \"a\": x}":      `line 2, character 8: invalid character 'x' looking for beginning of value`,
		"{\"a\": ":            `line 1, character 6: unexpected end of JSON input`,
		"":                    `line 1, character 1: unexpected end of JSON input`,
		"{\n\"a\": \"b\"}":    `line 2, character 9: a is string, not int`,
	} {
		var v struct {
			A int `json:"a"`
		}
		err := textfile.ParseJSON([]byte(text), &v)
		var at *textfile.Error
		require.ErrorAs(t, err, &at, text)
		assert.EqualError(t, err, want)
	}
}
