package compat

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// facts are what a program can rely on in an answer, one line each: the path of a value in the JSON
// with its type, or with the value itself if it is one of a fixed set of words. Answers may have
// more than was recorded.
type facts map[string]bool

func (f facts) String() string {
	if len(f) == 0 {
		return ""
	}
	return strings.Join(slices.Sorted(maps.Keys(f)), "\n") + "\n"
}

// words are the keys whose values programs compare, and that are the same in every run.
var words = map[string]bool{
	"code": true, "fault": true, "field": true, "membership": true, "outcome": true, "retry_rebalance": true, "state": true,
	"status": true, "type": true,
}

// name matches keys that are the name of a node, the id of a rebalance, or the number of a vbucket.
var name = regexp.MustCompile(`^(n?\d+|[0-9a-f]{16})$`)

// learn adds the facts of a JSON value. Paths are written as in jq.
func (f facts) learn(path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		f[cmp.Or(path, ".")+" object"] = true
		for key, inner := range value {
			if name.MatchString(key) || strings.HasSuffix(path, ".steps") {
				key = "*"
			}
			f.learn(path+"."+key, inner)
		}
	case []any:
		f[cmp.Or(path, ".")+" list"] = true
		for _, inner := range value {
			f.learn(cmp.Or(path, ".")+"[]", inner)
		}
	case string:
		if words[path[strings.LastIndexByte(path, '.')+1:]] {
			f[fmt.Sprintf("%s %q", path, value)] = true
		}
		f[path+" text"] = true
	case float64:
		f[path+" number"] = true
	case bool:
		f[path+" bool"] = true
	case nil:
		f[path+" null"] = true
	}
}

// learnJSON reads a sequence of objects and lists. If there is anything else, it learns nothing and
// returns false. Events are identified by their type.
func (f facts) learnJSON(text []byte) bool {
	seen := facts{}
	for values := json.NewDecoder(bytes.NewReader(text)); ; {
		var value any
		if err := values.Decode(&value); errors.Is(err, io.EOF) {
			maps.Copy(f, seen)
			return true
		} else if err != nil {
			return false
		}
		path := ""
		switch value := value.(type) {
		case map[string]any:
			if value["seq"] != nil {
				path, _ = value["type"].(string)
			}
		case []any:
		default:
			return false
		}
		seen.learn(path, value)
	}
}

var (
	metricType   = regexp.MustCompile(`(?m)^# TYPE (shearpin_\w+) (\w+)$`)
	metricSample = regexp.MustCompile(`(?m)^(shearpin_\w+)\{(.*)\} \S+$`)
	histogram    = regexp.MustCompile(`_(bucket|sum|count)$`)
	metricLabel  = regexp.MustCompile(`(\w+)="([^"]*)"`)
)

// closed are the labels whose values come from fixed sets of words.
var closed = map[string]bool{"direction": true, "outcome": true, "reason": true, "state": true}

// learnMetrics reads the names, types and labels of our metrics.
func (f facts) learnMetrics(text []byte) {
	for _, m := range metricType.FindAllSubmatch(text, -1) {
		f[fmt.Sprintf("%s is a %s", m[1], m[2])] = true
	}
	for _, m := range metricSample.FindAllSubmatch(text, -1) {
		if histogram.Match(m[1]) {
			continue
		}
		for _, label := range metricLabel.FindAllSubmatch(m[2], -1) {
			if closed[string(label[1])] {
				f[fmt.Sprintf("%s{%s=%q}", m[1], label[1], label[2])] = true
			} else {
				f[fmt.Sprintf("%s{%s}", m[1], label[1])] = true
			}
		}
	}
}

// recorded returns the facts in a session's file.
func recorded(text string) facts {
	f := facts{}
	for line := range strings.Lines(text) {
		f[strings.TrimSuffix(line, "\n")] = true
	}
	return f
}

// brief leaves out implied facts: that something with keys is an object, something with elements a
// list, and a word a string.
func (f facts) brief() facts {
	short := maps.Clone(f)
	for fact := range f {
		path, kind, _ := strings.Cut(fact, " ")
		if strings.HasPrefix(kind, `"`) {
			delete(short, path+" text")
		}
		if list, ok := strings.CutSuffix(path, "[]"); ok {
			delete(short, cmp.Or(list, ".")+" list")
		} else if dot := strings.LastIndexByte(path, '.'); dot >= 0 {
			delete(short, cmp.Or(path[:dot], ".")+" object")
		}
	}
	return short
}

// compared returns the record if all of it was seen, otherwise what was seen. Rewriting a record
// keeps only what was seen both times; to start afresh, delete it first. The record "anything" is
// for output that differs in every run.
func compared(record string, seen facts) string {
	expected := recorded(record)
	if expected["anything"] {
		return record
	}
	missing := func(fact string, _ bool) bool { return !seen[fact] }
	switch {
	case len(expected) == 0:
		return seen.brief().String()
	case flag.Lookup("rewrite").Value.String() == "true":
		maps.DeleteFunc(expected, missing)
		return expected.String()
	}
	for fact := range expected {
		if missing(fact, true) {
			return seen.brief().String()
		}
	}
	return record
}
