// Command stableimage copies the archive of a container image, and names the image. The copy lacks the random ID and
// host name of the container in which the image was built, so that every build gives the same bytes.
//
//	go run ./stableimage SOURCE DESTINATION NAME:TAG
package main

import (
	"log"
	"os"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 4 {
		log.Fatal("usage: stableimage SOURCE DESTINATION NAME:TAG")
	}
	if err := copyImage(os.Args[1], os.Args[2], os.Args[3]); err != nil {
		log.Fatal("stableimage: ", err)
	}
}

func copyImage(source, destination, reference string) error {
	tag, err := name.NewTag(reference)
	if err != nil {
		return err
	}
	image, err := tarball.ImageFromPath(source, nil)
	if err != nil {
		return err
	}
	config, err := image.ConfigFile()
	if err != nil {
		return err
	}
	config.Container, config.Config.Hostname = "", ""
	if image, err = mutate.ConfigFile(image, config); err != nil {
		return err
	}
	return tarball.WriteToFile(destination, tag, image)
}
