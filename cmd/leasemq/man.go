package main

import (
	"context"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
)

// manCommand is for those who make packages.
func (a *app) manCommand() *cobra.Command {
	c := &cobra.Command{
		Use:    "man DIR",
		Short:  "Write the manual pages into a directory",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
	}
	c.RunE = a.does(func(_ context.Context, args []string) error {
		if err := os.MkdirAll(args[0], 0o755); err != nil {
			return err
		}
		root := c.Root()
		forManual(root)
		return doc.GenManTree(root, &doc.GenManHeader{Source: "leasemq", Manual: "leasemq"}, args[0])
	})
	return c
}

// forManual makes the help of c and all below it Markdown, which cobra makes manual pages from.
func forManual(c *cobra.Command) {
	c.DisableAutoGenTag = true
	if c.Long != "" {
		c.Long = asMarkdown(c.Long)
	}
	for _, sub := range c.Commands() {
		forManual(sub)
	}
}

// asMarkdown keeps lines that begin with a space as they are, and lets the others flow.
func asMarkdown(help string) string {
	var b strings.Builder
	literal := false
	for line := range strings.Lines(help) {
		if is := strings.HasPrefix(line, " "); is || strings.TrimSpace(line) != "" {
			if is != literal {
				b.WriteByte('\n')
			}
			literal = is
		}
		if literal {
			b.WriteString("\t")
		}
		b.WriteString(line)
	}
	return b.String()
}
