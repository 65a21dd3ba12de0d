// Package wiretest tests that managers and agents of different releases understand each other: the
// messages of each release are kept in files, and later releases must be able to read them.
package wiretest

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"hash/fnv"
	"io/fs"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"
)

var update = flag.Bool("update", false, "add messages that are new to the files of kept messages")

// Message is a type of message.
type Message struct {
	Name string
	// Example has a value in each field.
	Example any
	// Read decodes a message.
	Read func(text []byte) (any, error)
}

// Of returns a message of the same type as like.
func Of(name string, like any) Message {
	example := reflect.New(reflect.TypeOf(like))
	Fill(example.Interface())
	return Message{Name: name, Example: example.Elem().Interface(), Read: func(text []byte) (any, error) {
		read := reflect.New(reflect.TypeOf(like))
		err := json.Unmarshal(text, read.Interface())
		return read.Elem().Interface(), err
	}}
}

// Check compares messages with a file that has a name and a message on each line. Every line must
// be decoded without loss, and the example of each message must be in the file. With -update,
// missing ones are added. Never change or remove a line while its protocol is supported.
func Check(t *testing.T, path string, messages []Message) {
	t.Helper()
	kept, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	known, lines := map[string]Message{}, map[string]bool{}
	for _, m := range messages {
		known[m.Name] = m
	}
	for line := range strings.Lines(string(kept)) {
		name, text, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		lines[name+" "+text] = true
		m, ok := known[name]
		if !ok {
			t.Errorf("%s: nobody understands %s any more", path, name)
			continue
		}
		if err := m.understands([]byte(text)); err != nil {
			t.Errorf("%s: %s: %v\n%s", path, name, err, text)
		}
	}
	for _, m := range messages {
		text, err := json.Marshal(m.Example)
		if err != nil {
			t.Errorf("%s: %v", m.Name, err)
			continue
		}
		line := m.Name + " " + string(text)
		switch {
		case lines[line]:
		case *update:
			kept = append(kept, line+"\n"...)
		default:
			t.Errorf("%s lacks this line; if all others of %s are still right, run the test with -update:\n%s", path, m.Name, line)
		}
	}
	if *update {
		if err := os.WriteFile(path, kept, 0o644); err != nil { // it has no secrets
			t.Fatal(err)
		}
	}
}

func (m Message) understands(text []byte) error {
	read, err := m.Read(text)
	if err != nil {
		return err
	}
	again, err := json.Marshal(read)
	if err != nil {
		return err
	}
	was, err := decode(text)
	if err != nil {
		return err
	}
	value, err := decode(again)
	if err != nil {
		return err
	}
	return contains(value, was, "")
}

func decode(text []byte) (value any, err error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	return value, decoder.Decode(&value)
}

// contains returns an error unless the new value (is) contains everything in the old one (was).
func contains(got, was any, path string) error {
	switch was := was.(type) {
	case map[string]any:
		fields, _ := got.(map[string]any)
		for key, value := range was {
			if err := contains(fields[key], value, path+"."+key); err != nil {
				return err
			}
		}
		return nil
	case []any:
		list, _ := got.([]any)
		if len(list) != len(was) {
			return fmt.Errorf("%s: %v was read as %v", path, was, got)
		}
		for i := range was {
			if err := contains(list[i], was[i], fmt.Sprintf("%s[%d]", path, i)); err != nil {
				return err
			}
		}
		return nil
	default:
		if got != was {
			return fmt.Errorf("%s: %v was read as %v", path, was, got)
		}
		return nil
	}
}

// Fill sets each exported field of the value that pointer points to, except interfaces.
func Fill(pointer any) { fill(reflect.ValueOf(pointer).Elem(), "text", 0) }

// depth is the maximum depth to which recursive types are filled.
const depth = 8

// holdsInterfaces reports whether a type is a list or map of interfaces, such as errors. Those are
// not filled.
func holdsInterfaces(t reflect.Type) bool {
	return (t.Kind() == reflect.Slice || t.Kind() == reflect.Map) && t.Elem().Kind() == reflect.Interface
}

// fill sets each field to a value that depends only on its name, so that a new field does not
// change the others.
func fill(v reflect.Value, name string, level int) {
	if level > depth || holdsInterfaces(v.Type()) {
		return
	}
	hash := fnv.New32()
	_, _ = hash.Write([]byte(name))
	number := hash.Sum32()
	small := 1 + number%4 // most types with a name are enumerations
	if v.Type().PkgPath() == "" {
		small = 1 + number%100
	}
	switch value := v.Addr().Interface().(type) {
	case *time.Time:
		*value = time.Unix(int64(number), 0).UTC()
		return
	case *json.RawMessage:
		*value = json.RawMessage(`{}`)
		return
	}
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(true)
	case reflect.String:
		v.SetString(name)
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt(int64(small))
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		v.SetUint(uint64(small))
	case reflect.Float32, reflect.Float64:
		v.SetFloat(float64(number) / 4)
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem(), name, level+1)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0), name, level+1)
	case reflect.Array:
		for i := range v.Len() {
			fill(v.Index(i), name, level+1)
		}
	case reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(key, name, level+1)
		fill(value, name, level+1)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case reflect.Struct:
		for i := range v.NumField() {
			if field := v.Type().Field(i); field.IsExported() && field.Tag.Get("json") != "-" {
				fill(v.Field(i), field.Name, level+1)
			}
		}
	}
}
