package manifest

import (
	"context"
	"fmt"
)

// PathSeparator joins the keys in a path of Definitions.
const PathSeparator = " > "

// Definitions returns the topics, groups and users that Export would write, for a comparison of brokers. Each value has the
// path of its keys, such as "topics > orders > queues", and an object has the value "". Unlike the file, the result has
// all rules of a group, wherever they come from.
func Definitions(ctx context.Context, b Broker, findTags FindTags) (map[string]string, error) {
	e := exporter{Broker: b, findTags: findTags, withAllRules: true}
	for _, write := range []func(context.Context) error{e.writeTopics, e.writeGroups, e.writeUsers} {
		if err := write(ctx); err != nil {
			return nil, err
		}
	}
	sections, err := Decode(e.text.Bytes())
	if err != nil {
		return nil, err
	}
	values := map[string]string{}
	for name, section := range sections {
		objects, _ := section.(map[string]any)
		addValues(values, name, objects)
	}
	return values, nil
}

func addValues(values map[string]string, parent string, items map[string]any) {
	for key, item := range items {
		path := parent + PathSeparator + key
		switch value := item.(type) {
		case nil:
			values[path] = ""
		case map[string]any:
			values[path] = ""
			addValues(values, path, value)
		default:
			values[path] = fmt.Sprint(value)
		}
	}
}
