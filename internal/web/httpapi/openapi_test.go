package httpapi

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net/http"
	"path"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/goccy/go-yaml"
	"github.com/santhosh-tekuri/jsonschema/v6"

	"github.com/leasemq/leasemq/internal/admin/messagejson"
)

// node is an object in the OpenAPI file. The tests use no library for OpenAPI, because go.mod would then raise that
// library's version in the programs that import the client. .ci/openapi checks the file with such tools.
type node map[string]any

// at returns the object at a path, or nil. It follows references.
func (n node) at(path ...string) node {
	for _, key := range path {
		child, _ := n[key].(map[string]any)
		n = node(child).resolve()
	}
	return n
}

func (n node) resolve() node {
	if ref, ok := n["$ref"].(string); ok {
		return specification().at(strings.Split(ref, "/")[1:]...)
	}
	return n
}

var specification = sync.OnceValue(func() node {
	text, err := yaml.YAMLToJSON(openAPI)
	if err != nil {
		panic(err)
	}
	var doc node
	if err := json.Unmarshal(text, &doc); err != nil {
		panic(err)
	}
	return doc
})

// validators holds a validator for each schema of the file, by the schema's JSON text. The named objects are closed, so
// that a field which the file lacks fails a test.
var validators = sync.OnceValue(func() map[string]*jsonschema.Schema {
	doc, locations := specification(), map[string]string{}
	var translate func(value any, pointer string) any // from OpenAPI 3.0 to JSON Schema
	translate = func(value any, pointer string) any {
		switch value := value.(type) {
		case []any:
			list := make([]any, len(value))
			for i, item := range value {
				list[i] = translate(item, pointer+"/"+strconv.Itoa(i))
			}
			return list
		case map[string]any:
			object := map[string]any{}
			for key, child := range value {
				object[key] = translate(child, pointer+"/"+strings.ReplaceAll(key, "/", "~1"))
			}
			if value["nullable"] == true && value["type"] != nil {
				object["type"] = []any{value["type"], "null"}
			}
			isNamed := path.Dir(pointer) == "/components/schemas"
			if isNamed && value["properties"] != nil {
				object["additionalProperties"] = false
			}
			if isNamed || path.Base(pointer) == "schema" {
				locations[fmt.Sprint(value)] = pointer
			}
			return object
		}
		return value
	}
	compiler := jsonschema.NewCompiler()
	compiler.DefaultDraft(jsonschema.Draft4)
	compiler.RegisterFormat(&jsonschema.Format{Name: "byte", Validate: func(value any) error {
		text, _ := value.(string)
		_, err := base64.StdEncoding.DecodeString(text)
		return err
	}})
	if err := compiler.AddResource("urn:openapi", translate(map[string]any(doc), "")); err != nil {
		panic(err)
	}
	compiled := map[string]*jsonschema.Schema{}
	for text, pointer := range locations {
		compiled[text] = compiler.MustCompile("urn:openapi#" + pointer)
	}
	return compiled
})

func (n node) validate(value any) error { return validators()[fmt.Sprint(n)].Validate(value) }

func (n node) validateJSON(text string) error {
	var value any
	if err := json.Unmarshal([]byte(text), &value); err != nil {
		return err
	}
	return n.validate(value)
}

var fileRoutes = sync.OnceValue(func() *http.ServeMux {
	mux := http.NewServeMux()
	for pattern := range specification().at("paths") {
		mux.Handle(pattern, http.NotFoundHandler())
	}
	return mux
})

// checkResponse returns an error unless r has the headers and the body that an OpenAPI response object describes.
func checkResponse(described node, r *response) error {
	if described == nil {
		return fmt.Errorf("the file does not list the status %d", r.status)
	}
	for name := range described.at("headers") {
		header, text := described.at("headers", name), r.header.Get(name)
		var err error
		switch schema := header.at("schema"); {
		case text == "" && header["required"] == true:
			err = errors.New("it is missing")
		case text == "":
		case schema["type"] == "string":
			err = schema.validate(text)
		default:
			err = schema.validateJSON(text)
		}
		if err != nil {
			return fmt.Errorf("header %s: %w", name, err)
		}
	}
	mediaType, _, _ := mime.ParseMediaType(r.header.Get("Content-Type"))
	switch schema := described.at("content", mediaType, "schema"); {
	case described["content"] == nil:
		return nil
	case schema == nil:
		return fmt.Errorf("the file does not list the media type %q for this status", mediaType)
	case mediaType == "application/json":
		return schema.validateJSON(r.body)
	default:
		return schema.validate(r.body)
	}
}

// checkAgainstFile returns an error unless the OpenAPI file describes the status, the headers and the body of a response.
func checkAgainstFile(request *http.Request, r *response) error {
	if request.Method == http.MethodHead {
		return nil
	}
	_, pattern := fileRoutes().Handler(request)
	operation := specification().at("paths", pattern, strings.ToLower(request.Method))
	if operation == nil || r.status == http.StatusMethodNotAllowed {
		if request.URL.Path == openAPIPath && r.status == http.StatusOK {
			return nil
		}
		return checkSchema("Error", r.body)
	}
	described := operation.at("responses", strconv.Itoa(r.status))
	if err := checkResponse(described, r); err != nil {
		return err
	}
	if r.status < 400 || r.header.Get("Location") != "" || strings.HasSuffix(pattern, "/result") && r.status == http.StatusConflict {
		return nil
	}
	if !strings.Contains(described["description"].(string), "`"+r.field("code")+"`") {
		return fmt.Errorf("the file does not list the code %s for this status", r.field("code"))
	}
	if isSend := strings.HasPrefix(operation["operationId"].(string), "send"); isSend != (r.field("stored") != "") {
		return fmt.Errorf("exactly the errors of sends must have the field stored")
	}
	return nil
}

func checkSchema(name, text string) error {
	return specification().at("components", "schemas", name).validateJSON(text)
}

func TestFileHasTheRoutesAndTheirParameters(t *testing.T) {
	paths := specification().at("paths")
	if len(paths) != len(routes)+len([]string{healthPath, readyPath}) {
		t.Errorf("the file has %d paths, and the server %d", len(paths), len(routes))
	}
	for _, rt := range routes {
		var names []string
		for _, parameter := range paths.at(rt.pattern, strings.ToLower(rt.method))["parameters"].([]any) {
			if p := node(parameter.(map[string]any)).resolve(); p["in"] == "query" {
				names = append(names, p["name"].(string))
			}
		}
		if slices.Sort(names); !slices.Equal(names, slices.Sorted(slices.Values(rt.parameters))) {
			t.Errorf("%s: the file has the parameters %v, and the server %v", rt.pattern, names, rt.parameters)
		}
	}
}

// This finds the optional fields that no other test happens to produce.
func TestFileHasAllFields(t *testing.T) {
	for name, value := range map[string]any{
		"Error": apiError{}, "Sent": sendAnswer{}, "BatchResults": batchAnswer{}, "BatchResult": lineResult{}, "OpenJob": openJob{},
		"EndedJob": endedJob{}, "OutputEvent": outputEvent{}, "EndEvent": messagejson.End{}, "Message": messagejson.Status{},
		"Job": messagejson.Job{}, "Attempt": messagejson.Attempt{}, "Cancellation": messagejson.Cancellation{},
		"Signaled": signaled{},
	} {
		properties, fields := specification().at("components", "schemas", name, "properties"), 0
		for _, f := range reflect.VisibleFields(reflect.TypeOf(value)) {
			if field, _, _ := strings.Cut(f.Tag.Get("json"), ","); field != "" {
				if fields++; properties[field] == nil {
					t.Errorf("the schema %s lacks the field %s", name, field)
				}
			}
		}
		if fields != len(properties) {
			t.Errorf("the schema %s has %d fields, and the server %d", name, len(properties), fields)
		}
	}
}

func TestCheckFindsDifferences(t *testing.T) {
	request, _ := http.NewRequest(http.MethodPost, "http://localhost"+jobs+"/messages", nil)
	const good = `{"id":"1","duplicate":false}`
	header := http.Header{"Content-Type": {jsonType}, "Location": {jobs + "/messages/1"}}
	if err := checkAgainstFile(request, &response{status: 201, header: header, body: good}); err != nil {
		t.Error(err)
	}
	for what, r := range map[string]*response{
		"status":        {status: 418, header: header, body: good},
		"header":        {status: 201, header: http.Header{"Content-Type": {jsonType}}, body: good},
		"missing field": {status: 201, header: header, body: `{"id":"1"}`},
		"header value":  {status: 201, header: http.Header{"Content-Type": {jsonType}, "Location": {"/"}}, body: good},
		"media type":    {status: 201, header: http.Header{"Content-Type": {"text/html"}, "Location": header["Location"]}, body: good},
		"field type":    {status: 201, header: header, body: `{"id":1,"duplicate":false}`},
		"null":          {status: 201, header: header, body: `{"id":null,"duplicate":false}`},
		"extra field":   {status: 201, header: header, body: `{"id":"1","duplicate":false,"x":1}`},
	} {
		if checkAgainstFile(request, r) == nil {
			t.Errorf("a wrong %s passes", what)
		}
	}
}

func TestFileIsServedWithoutALogin(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("ada")
		if r := w.do("GET " + openAPIPath).want(200); r.body != string(openAPI) {
			t.Errorf("got %.100s", r.body)
		}
	})
}
