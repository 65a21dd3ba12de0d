package subdoc

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"maps"
	"slices"
)

// A value with extended attributes begins with a section that holds them. The section consists of
// its length and then, for each attribute, a length, the key, a zero byte, the value as JSON, and
// another zero byte. Each length field is four bytes long and does not count itself.

const lengthSize = 4

// SplitXattrs separates the section with the extended attributes from the document's body.
func SplitXattrs(value []byte) (section, body []byte, ok bool) {
	if len(value) < lengthSize {
		return nil, nil, false
	}
	end := lengthSize + uint64(binary.BigEndian.Uint32(value))
	if end > uint64(len(value)) {
		return nil, nil, false
	}
	return value[:end:end], value[end:], true
}

// xattr is an extended attribute.
type xattr struct{ key, value []byte }

// isSystem reports whether this is a system attribute. Only those outlive a document.
func (x xattr) isSystem() bool { return len(x.key) > 0 && x.key[0] == '_' }

// parseSection returns the attributes of a section, up to the first that is damaged.
func parseSection(section []byte) (list []xattr) {
	rest := section[min(lengthSize, len(section)):]
	for {
		entry, next, ok := SplitXattrs(rest)
		if !ok {
			return list
		}
		parts := bytes.SplitN(entry[lengthSize:], []byte{0}, 3)
		if len(parts) != 3 {
			return list
		}
		list, rest = append(list, xattr{parts[0], parts[1]}), next
	}
}

// encodeSection is the opposite of parseSection. Without attributes, there is no section.
func encodeSection(list []xattr) []byte {
	if len(list) == 0 {
		return nil
	}
	var entries []byte
	for _, x := range list {
		entries = binary.BigEndian.AppendUint32(entries, uint32(len(x.key)+len(x.value)+2))
		entries = append(append(entries, x.key...), 0)
		entries = append(append(entries, x.value...), 0)
	}
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(entries))), entries...)
}

// SystemXattrs returns the section with nothing but the system attributes, or nil if
// there are none.
func SystemXattrs(section []byte) []byte {
	return encodeSection(slices.DeleteFunc(parseSection(section), func(x xattr) bool { return !x.isSystem() }))
}

// XattrKeys returns the keys of all attributes.
func XattrKeys(section []byte) []string {
	keys := []string{}
	for _, x := range parseSection(section) {
		keys = append(keys, string(x.key))
	}
	return keys
}

// XattrObject converts a section to a JSON object, so that the attributes can be addressed by path.
func XattrObject(section []byte) []byte {
	object := []byte("{")
	for i, x := range parseSection(section) {
		if i > 0 {
			object = append(object, ',')
		}
		object = append(append(object, marshal(string(x.key))...), ':')
		object = append(object, x.value...)
	}
	return append(object, '}')
}

// XattrSection converts an object from XattrObject back into a section. As in real engines, it
// sorts the keys at every level.
func XattrSection(object []byte) (section []byte, ok bool) {
	decoder := json.NewDecoder(bytes.NewReader(object))
	decoder.UseNumber()
	var values map[string]any
	if decoder.Decode(&values) != nil {
		return nil, false
	}
	var list []xattr
	for _, key := range slices.Sorted(maps.Keys(values)) {
		list = append(list, xattr{[]byte(key), marshal(values[key])})
	}
	return encodeSection(list), true
}

// marshal encodes a value that was decoded from JSON, without escaping more than necessary.
func marshal(v any) []byte {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(v); err != nil {
		panic(err) // a decoded value can always be encoded
	}
	return bytes.TrimSuffix(b.Bytes(), []byte("\n"))
}
