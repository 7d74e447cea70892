package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
)

// javaPrograms maps the programs that a Java server needs to their Debian packages.
var javaPrograms = map[string]string{"java": "default-jre-headless", "mvn": "maven"}

// mavenLibraries are the libraries of a server that Debian does not package, but that Maven Central has.
type mavenLibraries struct {
	artifacts []string // group:artifact:version

	mu    sync.Mutex
	found string // the class path, which Maven takes seconds to report
}

func (m *mavenLibraries) missing() string {
	for program, debian := range javaPrograms {
		if why := installed(program, debian); why != "" {
			return why
		}
	}
	if _, err := m.classpath(context.Background(), "--offline"); err != nil {
		return "its libraries are not in Maven's local repository (--install gets them)"
	}
	return ""
}

func (m *mavenLibraries) install(ctx context.Context) error {
	var packages []string
	for program, debian := range javaPrograms {
		if installed(program, debian) != "" {
			packages = append(packages, debian)
		}
	}
	if len(packages) > 0 {
		if err := aptInstall(ctx, packages...); err != nil {
			return err
		}
	}
	_, err := m.classpath(ctx)
	return err
}

func (m *mavenLibraries) pom() []byte {
	pom := []byte(`<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>
<groupId>peers</groupId><artifactId>peers</artifactId><version>1</version><packaging>pom</packaging><dependencies>`)
	const dependency = "<dependency><groupId>%s</groupId><artifactId>%s</artifactId><version>%s</version></dependency>"
	for _, artifact := range m.artifacts {
		parts := strings.Split(artifact, ":")
		pom = fmt.Appendf(pom, dependency, parts[0], parts[1], parts[2])
	}
	return append(pom, "</dependencies></project>"...)
}

func (m *mavenLibraries) classpath(ctx context.Context, flags ...string) (string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.found != "" {
		return m.found, nil
	}
	dir, err := os.MkdirTemp("", "leasemq-peers-maven-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	pom, out := filepath.Join(dir, "pom.xml"), filepath.Join(dir, "classpath")
	if err := os.WriteFile(pom, m.pom(), 0o600); err != nil {
		return "", err
	}
	flags = append(flags, "--batch-mode", "--quiet", "--file", pom,
		"dependency:build-classpath", "-Dmdep.outputFile="+out)
	if err := command(ctx, "mvn", flags...); err != nil {
		return "", err
	}
	b, err := os.ReadFile(out)
	m.found = strings.TrimSpace(string(b))
	return m.found, err
}
