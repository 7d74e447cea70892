package httpapi

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/getkin/kin-openapi/routers/legacy"

	"github.com/leasemq/leasemq/internal/admin/messagejson"
)

// specification returns the OpenAPI file. Its objects are closed, so that a field which it lacks fails a test.
var specification = sync.OnceValues(func() (*openapi3.T, routers.Router) {
	doc, err := openapi3.NewLoader().LoadFromData(openAPI)
	if err != nil {
		panic(err)
	}
	doc.Servers = nil // match every host
	for _, schema := range doc.Components.Schemas {
		if len(schema.Value.Properties) > 0 {
			schema.Value.AdditionalProperties.Has = new(false)
		}
	}
	openapi3filter.RegisterBodyDecoder("text/event-stream", openapi3filter.PlainBodyDecoder)
	router, err := legacy.NewRouter(doc) // this also validates the file
	if err != nil {
		panic(err)
	}
	return doc, router
})

// checkAgainstFile returns an error unless the OpenAPI file describes the status, the headers and the body of a response.
func checkAgainstFile(request *http.Request, r *response) error {
	if request.Method == http.MethodHead {
		return nil
	}
	_, router := specification()
	route, parameters, err := router.FindRoute(request)
	if err != nil || r.status == http.StatusMethodNotAllowed { // there is no such operation
		if request.URL.Path == openAPIPath && r.status == http.StatusOK {
			return nil
		}
		return checkSchema("Error", r.body)
	}
	input := &openapi3filter.ResponseValidationInput{
		RequestValidationInput: &openapi3filter.RequestValidationInput{Request: request, PathParams: parameters, Route: route},
		Status:                 r.status, Header: r.header, Options: &openapi3filter.Options{IncludeResponseStatus: true},
	}
	if err := openapi3filter.ValidateResponse(context.Background(), input.SetBodyBytes([]byte(r.body))); err != nil {
		return err
	}
	if r.status < 400 || r.header.Get("Location") != "" || strings.HasSuffix(route.Path, "/result") && r.status == http.StatusConflict {
		return nil
	}
	if described := *route.Operation.Responses.Status(r.status).Value.Description; !strings.Contains(described, "`"+r.field("code")+"`") {
		return fmt.Errorf("the file does not list the code %s for this status", r.field("code"))
	}
	if isSend := strings.HasPrefix(route.Operation.OperationID, "send"); isSend != (r.field("stored") != "") {
		return fmt.Errorf("exactly the errors of sends must have the field stored")
	}
	return nil
}

func checkSchema(name, text string) error {
	doc, _ := specification()
	var value any
	if err := json.Unmarshal([]byte(text), &value); err != nil {
		return err
	}
	return doc.Components.Schemas[name].Value.VisitJSON(value)
}

func TestFileHasTheRoutesAndTheirParameters(t *testing.T) {
	doc, _ := specification()
	if doc.Paths.Len() != len(routes)+len([]string{healthPath, readyPath}) {
		t.Errorf("the file has %d paths, and the server %d", doc.Paths.Len(), len(routes))
	}
	for _, rt := range routes {
		var names []string
		for _, p := range doc.Paths.Value(rt.pattern).GetOperation(rt.method).Parameters {
			if p.Value.In == openapi3.ParameterInQuery {
				names = append(names, p.Value.Name)
			}
		}
		if slices.Sort(names); !slices.Equal(names, slices.Sorted(slices.Values(rt.parameters))) {
			t.Errorf("%s: the file has the parameters %v, and the server %v", rt.pattern, names, rt.parameters)
		}
	}
}

// This finds the optional fields that no other test happens to produce.
func TestFileHasAllFields(t *testing.T) {
	doc, _ := specification()
	for name, value := range map[string]any{
		"Error": apiError{}, "Sent": sendAnswer{}, "BatchResults": batchAnswer{}, "BatchResult": lineResult{}, "OpenJob": openJob{},
		"EndedJob": endedJob{}, "OutputEvent": outputEvent{}, "EndEvent": messagejson.End{}, "Message": messagejson.Status{},
		"Job": messagejson.Job{}, "Attempt": messagejson.Attempt{}, "Cancellation": messagejson.Cancellation{},
		"Signaled": signaled{},
	} {
		properties, fields := doc.Components.Schemas[name].Value.Properties, 0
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
