package serve

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// openapi.json is made here: paths, roles and bodies from the handlers, words from the comments of
// the client and of the types. The module test/web checks real answers against it.

var rewrite = flag.Bool("rewrite", false, "write openapi.json anew")

const (
	root    = "../../../../../"
	openAPI = root + "rebalance/client/openapi.json"
	// liveRoute is for the page of the same release only, and so has neither a method nor a
	// description.
	liveRoute = "GET /api/v1/live"
)

type object = map[string]any

func TestOpenAPIDescribesTheHandlers(t *testing.T) {
	text, err := json.MarshalIndent(describeAPI(t), "", "  ")
	require.NoError(t, err)
	if *rewrite {
		require.NoError(t, os.WriteFile(openAPI, append(text, '\n'), 0o600))
	}
	kept, err := os.ReadFile(openAPI)
	require.NoError(t, err)
	require.JSONEq(t, string(text), string(kept), "if the change is intended, run this test with -rewrite")
}

// Generated clients have a type for each schema.
func TestReleasedSchemasAreKept(t *testing.T) {
	released, err := os.ReadFile("testdata/released_schemas.txt")
	require.NoError(t, err)
	named := describeAPI(t)["components"].(object)["schemas"].(object)
	for name := range strings.FieldsSeq(string(released)) {
		assert.NotNil(t, named[name], name)
	}
}

// streams are the media types of answers that are not one JSON value, with the type of a line if
// they have lines of JSON.
var streams = map[string]struct {
	media string
	line  reflect.Type
}{
	"GET /metrics":                         {"text/plain", nil},
	"GET /api/v1/diagnostics/{part}":       {"text/plain", nil},
	"GET /api/v1/store/backup":             {"application/x-ndjson", nil},
	"GET /api/v1/events":                   {"application/x-ndjson", reflect.TypeFor[cluster.LoggedEvent]()},
	"GET /api/v1/rebalances/{id}/progress": {"application/x-ndjson", reflect.TypeFor[client.Update]()},
}

// parameters are those of paths and queries. The client shows which path takes which.
var parameters = map[string]struct {
	like  any
	about string
}{
	"id":        {"", "The ID of a rebalance. Except for reports, current means the running one."},
	"name":      {"", "The name of the node or bucket."},
	"part":      {"", "The part."},
	"reason":    {"", "Why you do this, for the audit and the reports; at most 1000 bytes."},
	"since":     {uint64(0), "Start after the event with this number."},
	"follow":    {false, "Keep streaming new events."},
	"vb":        {uint16(0), "A vbucket. To explain, give either this or key. To verify, repeat it, or leave it out for all."},
	"key":       {"", "The key of a document."},
	"documents": {false, "Also compare the keys and metadata of all documents."},
	"values":    {false, "Also compare each document with its value."},
}

func describeAPI(t *testing.T) object {
	routes := (&Manager{registry: prometheus.NewRegistry()}).routes()
	uses, s := usesOf(t, routes), &schemas{t: t, named: object{}, types: map[string]reflect.Type{}, comments: map[string]string{}}
	s.read("rebalance/client", "rebalance/cluster", "rebalance/vbmap")
	for _, r := range routes { // first, because nothing is required in a request, and some types are in answers too
		if r.json.in != nil {
			s.of(r.json.in)
		}
	}
	s.of(reflect.TypeFor[cluster.FailoverRequest]()) // no route names it any more, but generated clients do
	s.answering = true
	paths := object{}
	for _, r := range routes {
		if r.pattern == liveRoute {
			continue
		}
		require.NotEmptyf(t, uses[r.pattern], "the client has no method for %s", r.pattern)
		method, at, _ := strings.Cut(r.pattern, " ")
		if paths[at] == nil {
			paths[at] = object{}
		}
		paths[at].(object)[strings.ToLower(method)] = s.operation(r, uses[r.pattern])
	}
	refusal := object{"description": "Refused or failed.", "content": content("application/json", s.of(reflect.TypeFor[client.Refusal]()))}
	return object{
		"openapi": "3.0.3",
		"info": object{
			"title": "Shearpin control API", "version": "1", "license": object{"name": "Apache-2.0"},
			"description": "Commands a manager. Later releases only add paths, " +
				"fields and values. Unknown fields in a request are errors. " +
				"All but GET need the Content-Type application/json, even without a body. The manager's unix socket needs no token.",
		},
		"servers":  []object{{"url": "/"}},
		"security": []object{{"token": []string{}}},
		"paths":    paths,
		"components": object{
			"schemas": s.named, "responses": object{"Refusal": refusal},
			"securitySchemes": object{"token": object{"type": "http", "scheme": "bearer"}},
		},
	}
}

func content(media string, schema object) object { return object{media: object{"schema": schema}} }

func (s *schemas) operation(r route, uses []use) object {
	var about, query []string
	var answers []object
	for _, u := range uses {
		about, query = append(about, s.comments["client.Client."+u.method]), append(query, u.query...)
		switch {
		case u.answer == nil || r.json.out == nil:
		case r.json.out.Kind() == reflect.Interface: // it depends on the request
			answers = append(answers, s.of(u.answer))
		default:
			assert.Equalf(s.t, r.json.out, u.answer, "%s returns another type than %s", u.method, r.pattern)
		}
	}
	status, answer := http.StatusOK, object{"description": "Done."}
	switch stream, isStream := streams[r.pattern]; {
	case isStream && stream.line != nil:
		answer = object{
			"description": "One object per line, and empty lines as signs of life.", "content": content(stream.media, s.of(stream.line)),
		}
	case isStream:
		answer["content"] = content(stream.media, object{"type": "string"})
	case answers != nil:
		answer["content"] = content("application/json", object{"anyOf": answers})
	default:
		require.NotNilf(s.t, r.json.out, "%s is missing in streams", r.pattern)
		schema := s.of(r.json.out)
		if r.json.out.Kind() == reflect.Slice {
			schema = s.orNull(r.json.out)
		}
		status, answer["content"] = r.status, content("application/json", schema)
	}
	o := object{
		"operationId": strings.ToLower(uses[0].method[:1]) + uses[0].method[1:],
		"description": strings.Join(about, " "), "x-role": r.role.String(),
		"responses": object{strconv.Itoa(status): answer, "default": object{"$ref": "#/components/responses/Refusal"}},
	}
	if r.role == anybody {
		o["security"] = []object{}
	}
	if r.json.in != nil {
		o["requestBody"] = object{"content": content("application/json", s.of(r.json.in))}
	}
	if r.role == admin && r.json.do != nil {
		query = append(query, client.ReasonKey)
	}
	if all := s.parameters(r.pattern, query); all != nil {
		o["parameters"] = all
	}
	return o
}

func (s *schemas) parameters(pattern string, query []string) (all []object) {
	add := func(name, in string) {
		p, known := parameters[name]
		require.Truef(s.t, known, "%s of %s is missing in parameters", name, pattern)
		schema := s.of(reflect.TypeOf(p.like))
		if name == "vb" && strings.HasSuffix(pattern, "/verify") {
			schema = object{"type": "array", "items": schema}
		}
		all = append(all, object{"name": name, "in": in, "required": in == "path", "description": p.about, "schema": schema})
	}
	for _, found := range regexp.MustCompile(`\{(\w+)\}`).FindAllStringSubmatch(pattern, -1) {
		add(found[1], "path")
	}
	for _, name := range query {
		add(name, "query")
	}
	return all
}

// use is a method of the client that asks for a path.
type use struct {
	method string
	query  []string
	// answer is nil if it returns nothing but an error, or is for a stream.
	answer reflect.Type
}

// usesOf calls each method of the client, and returns the methods that use each route pattern.
func usesOf(t *testing.T, routes []route) map[string][]use {
	mux, asked := http.NewServeMux(), make(chan *http.Request, 1)
	for _, r := range routes {
		mux.HandleFunc(r.pattern, func(w http.ResponseWriter, request *http.Request) {
			if r.json.in != nil {
				body := json.NewDecoder(request.Body)
				body.DisallowUnknownFields()
				assert.NoErrorf(t, body.Decode(reflect.New(r.json.in).Interface()), "the client sends %s another body", r.pattern)
			}
			asked <- request
			fmt.Fprint(w, "null")
		})
	}
	server := httptest.NewServer(mux)
	defer server.Close()
	api := client.NewTCPClient(server.Listener.Addr().String(), "")
	defer api.Close()
	examples := []any{t.Context(), io.Discard, "x", cluster.VerifyRequest{VBuckets: []uint16{1}}}
	uses := map[string][]use{}
	for method, call := range reflect.ValueOf(api).Methods() {
		if slices.Contains([]string{"Close", "Copy", "Do", "FollowOn", "WithReason"}, method.Name) {
			continue
		}
		var args []reflect.Value
		for kind := range call.Type().Ins() {
			arg := reflect.Zero(kind)
			if i := slices.IndexFunc(examples, func(e any) bool { return reflect.TypeOf(e).AssignableTo(kind) }); i >= 0 {
				arg = reflect.ValueOf(examples[i])
			}
			args = append(args, arg)
		}
		u, results := use{method: method.Name}, call.Call(args)
		if len(results) > 1 {
			u.answer = results[0].Type()
		} else if results[0].Kind() == reflect.Func {
			for range results[0].Seq2() {
				break
			}
		}
		require.Lenf(t, asked, 1, "%s asks for no path of the manager", method.Name)
		request := <-asked
		u.query = slices.Sorted(maps.Keys(request.URL.Query()))
		uses[request.Pattern] = append(uses[request.Pattern], u)
	}
	return uses
}

// schemas describes Go types as package json encodes them.
type schemas struct {
	t     *testing.T
	named object
	types map[string]reflect.Type
	// comments are by names such as "client.Problem.Code".
	comments  map[string]string
	answering bool
}

// renamed are types whose name another package has too.
var renamed = map[reflect.Type]string{
	reflect.TypeFor[client.Maintenance](): "MaintenanceState", reflect.TypeFor[cluster.FailoverRequest](): "HardFailoverRequest",
}

func (s *schemas) of(t reflect.Type) object {
	switch t {
	case reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case reflect.TypeFor[json.RawMessage]():
		return object{"type": "object"}
	case reflect.TypeFor[cluster.Seconds]():
		return object{"type": "number"}
	case reflect.TypeFor[cluster.LoggedEvent]():
		return s.name(t, s.event)
	}
	require.Falsef(s.t, t.Kind() != reflect.Pointer && t.Implements(reflect.TypeFor[json.Marshaler]()), "%v encodes itself: say how", t)
	switch kind := t.Kind(); {
	case kind == reflect.Pointer:
		return s.of(t.Elem())
	case kind == reflect.Slice:
		return object{"type": "array", "items": s.orNull(t.Elem())}
	case kind == reflect.Map:
		return object{"type": "object", "additionalProperties": s.orNull(t.Elem())}
	case kind == reflect.Struct && t.Name() == "":
		return s.fields(t)
	case kind == reflect.Struct:
		return s.name(t, s.fields)
	case kind == reflect.String && t.PkgPath() != "":
		return s.name(t, func(reflect.Type) object { return object{"type": "string"} })
	case kind == reflect.String:
		return object{"type": "string"}
	case kind == reflect.Bool:
		return object{"type": "boolean"}
	case kind == reflect.Float64:
		return object{"type": "number"}
	case kind == reflect.Uint16:
		return object{"type": "integer", "minimum": 0, "maximum": 65535}
	}
	require.Truef(s.t, t.ConvertibleTo(reflect.TypeFor[int]()), "nobody has said how to describe %v", t)
	return object{"type": "integer", "format": "int64"}
}

// orNull is for places where nil is encoded, not left out.
func (s *schemas) orNull(t reflect.Type) object {
	if !slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Slice, reflect.Map}, t.Kind()) {
		return s.of(t)
	}
	return with(s.of(t), "nullable", true)
}

// with adds a key to a schema. Next to a $ref, it would be ignored.
func with(schema object, key string, value any) object {
	switch {
	case value == "":
		return schema
	case schema["$ref"] != nil:
		schema = object{"allOf": []object{schema}}
	}
	schema[key] = value
	return schema
}

func (s *schemas) name(t reflect.Type, describe func(reflect.Type) object) object {
	name := t.Name()
	if other, ok := renamed[t]; ok {
		name = other
	}
	if s.types[name] == nil {
		s.types[name] = t
		s.named[name] = with(describe(t), "description", s.comments[t.String()])
	}
	require.Equal(s.t, s.types[name].String(), t.String(), "one of the two is missing in renamed")
	return object{"$ref": "#/components/schemas/" + name}
}

func (s *schemas) fields(t reflect.Type) object {
	properties, required := object{}, []string(nil)
	var add func(t reflect.Type, always bool)
	add = func(t reflect.Type, always bool) {
		for field := range t.Fields() {
			name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
			switch {
			case !field.IsExported() || name == "-":
			case field.Anonymous && field.Type.Kind() == reflect.Pointer:
				add(field.Type.Elem(), false)
			case field.Anonymous:
				add(field.Type, always)
			default:
				require.NotEmptyf(s.t, name, "%v.%s has no name in JSON", t, field.Name)
				schema := s.of(field.Type)
				if options == "" {
					schema = s.orNull(field.Type)
				}
				properties[name] = with(schema, "description", s.comments[t.String()+"."+field.Name])
				if options == "" && always {
					required = append(required, name)
				}
			}
		}
	}
	add(t, s.answering)
	schema := object{"type": "object", "properties": properties}
	if required != nil {
		schema["required"] = required
	}
	return schema
}

// event describes an entry of the event log by an example that has all fields.
func (s *schemas) event(t reflect.Type) object {
	full := reflect.New(t).Elem()
	for _, field := range full.Fields() {
		switch field.Kind() {
		case reflect.String:
			field.SetString("x")
		case reflect.Slice:
			field.Set(reflect.MakeSlice(field.Type(), 1, 1))
		case reflect.Bool:
			field.SetBool(true)
		case reflect.Int:
			field.SetInt(1)
		}
	}
	text, err := json.Marshal(full.Interface())
	require.NoError(s.t, err)
	var properties object
	require.NoError(s.t, json.Unmarshal(text, &properties))
	for name, value := range properties {
		switch value.(type) {
		case string:
			properties[name] = object{"type": "string"}
		case float64:
			properties[name] = object{"type": "integer", "format": "int64"}
		default:
			properties[name] = object{"type": "array", "items": object{"type": "string"}}
		}
	}
	properties["ts"] = object{"type": "number", "description": "Seconds since 1970."}
	return object{"type": "object", "properties": properties, "required": []string{"seq", "type", "ts"}}
}

// read takes the comments of packages. The values of a type's constants are added to its comment:
// they are no enum, because a later release may have more.
func (s *schemas) read(dirs ...string) {
	links := regexp.MustCompile(`\*?\[([\w.]+)\]`)
	values := map[string][]string{}
	for _, dir := range dirs {
		note := func(comment *ast.CommentGroup, names ...string) {
			s.comments[path.Base(dir)+"."+strings.Join(names, ".")] = links.ReplaceAllString(strings.Join(strings.Fields(comment.Text()),
				" "), "$1")
		}
		files, err := filepath.Glob(root + dir + "/*.go")
		require.NoError(s.t, err)
		for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
			file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
			require.NoError(s.t, err)
			var group *ast.CommentGroup
			for node := range ast.Preorder(file) {
				switch n := node.(type) {
				case *ast.FuncDecl:
					note(n.Doc, "Client", n.Name.Name) // only its methods are looked up
				case *ast.GenDecl:
					group = n.Doc
				case *ast.TypeSpec:
					note(cmp.Or(n.Doc, group), n.Name.Name)
					if body, ok := n.Type.(*ast.StructType); ok {
						for _, field := range body.Fields.List {
							for _, name := range field.Names {
								note(field.Doc, n.Name.Name, name.Name)
							}
						}
					}
				case *ast.ValueSpec:
					of := fmt.Sprint(n.Type)
					if strings.HasPrefix(n.Names[0].Name, "Code") && dir == "rebalance/client" {
						of = "Problem.Code"
					}
					if value, ok := cmp.Or(n.Values...).(*ast.BasicLit); ok && value.Kind == token.STRING {
						values[path.Base(dir)+"."+of] = append(values[path.Base(dir)+"."+of], value.Value)
					}
				}
			}
		}
	}
	for name, all := range values {
		s.comments[name] += " Known values: " + strings.Join(all, ", ") + "."
	}
}
