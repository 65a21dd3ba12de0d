package backup

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/shearpin/shearpin/rebalance/internal/util/boundedfile"
)

// This file defines the format of a keys file, which lists the keys of the documents to select from
// a backup.

// quotedKeys is the header line that marks a file of keys as having one Go string literal per line,
// instead of raw keys.
const quotedKeys = "# shearpin: quoted keys"

// formatKeys returns the content of a file for [ReadKeys]. It only quotes keys if it has to.
func formatKeys(keys []string) (content []byte) {
	needsQuotes := func(key string) bool {
		return key == quotedKeys || !utf8.ValidString(key) || strings.ContainsFunc(key, func(r rune) bool { return !unicode.IsPrint(r) })
	}
	format := "%s\n"
	if slices.ContainsFunc(keys, needsQuotes) {
		content, format = []byte(quotedKeys+"\n"), "%q\n"
	}
	for _, key := range keys {
		content = fmt.Appendf(content, format, key)
	}
	return content
}

// maxKeysFile bounds a file of keys, in bytes. That is room for seven million UUIDs.
const maxKeysFile = 256 << 20

// ReadKeys reads a file with one key per line. A text file may have a byte order mark and CRLF line
// endings; in a file with binary keys, every byte except LF is part of a key.
func ReadKeys(path string) ([]string, error) {
	content, err := boundedfile.Read(path, maxKeysFile)
	text := string(content)
	switch {
	case err != nil:
		return nil, err
	case utf8.ValidString(text):
		text = strings.ReplaceAll(strings.TrimPrefix(text, "\uFEFF"), "\r\n", "\n")
	case strings.HasPrefix(text, "\xff\xfe"), strings.HasPrefix(text, "\xfe\xff"):
		return nil, fmt.Errorf("%s is UTF-16; save it as UTF-8. If its first key is binary, put an empty line before it", path)
	}
	keys := strings.FieldsFunc(text, func(r rune) bool { return r == '\n' })
	if len(keys) > 0 && keys[0] == quotedKeys {
		keys = keys[1:]
		for i, quoted := range keys {
			if keys[i], err = strconv.Unquote(quoted); err != nil {
				return nil, fmt.Errorf("key %d in %s is not quoted properly", i+1, path)
			}
		}
	}
	if len(keys) == 0 { // an empty list would select everything
		return nil, fmt.Errorf("%s has no keys", path)
	}
	return keys, nil
}
