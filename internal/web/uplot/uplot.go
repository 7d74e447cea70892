// Package uplot embeds uPlot 1.6.32, the chart library of the console and of benchmark reports.
package uplot

import _ "embed" // for the files below

var (
	// JS is a classic script that defines the global uPlot.
	//
	//go:embed uplot.js
	JS string
	// CSS is the style sheet that the charts need.
	//
	//go:embed uplot.css
	CSS string
	// License is the MIT license, which must accompany each copy.
	//
	//go:embed LICENSE
	License string
)
