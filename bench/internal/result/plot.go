package result

import (
	"errors"
	"fmt"
	"image/color"
	"math"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/text"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
)

var (
	ahead  = color.RGBA{0x00, 0x72, 0xb2, 0xff}
	behind = color.RGBA{0xd5, 0x5e, 0x00, 0xff}
)

// Plot draws the ratios of the table. The path's extension chooses the format: svg or png.
func Plot(rows []Row, path string) error {
	if rows = withRatios(rows); len(rows) == 0 {
		return errors.New("there is no row to plot")
	}
	var (
		all    marks
		titles plot.ConstantTicks
		y      float64
	)
	least, most := 1.0, 1.0
	for _, r := range rows {
		titles = append(titles, plot.Tick{Value: y, Label: r.Title})
		for _, peer := range r.Sides[1:] {
			mid, low, high := r.Ratio(peer)
			all = append(all, mark{peer.Name, y, mid, low, high})
			least, most = min(least, low), max(most, high)
			y--
		}
		y -= 0.4
	}

	p := plot.New()
	p.Title.Text = "How many times better ktxn is than each peer: median and range of the rounds"
	p.Title.Padding = 10
	p.X.Label.Text = "left of 1, the peer is better"
	for _, style := range []*text.Style{&p.Title.TextStyle, &p.X.Label.TextStyle, &p.X.Tick.Label, &p.Y.Tick.Label} {
		style.Font.Variant = "Sans"
	}
	p.X.Scale, p.X.Tick.Marker = plot.LogScale{}, plot.TickerFunc(ratioTicks)
	p.X.Min, p.X.Max = least/1.2, most*1.2
	p.Y.Tick.Marker, p.Y.Min, p.Y.Max = titles, y+0.5, 1
	grid := plotter.NewGrid()
	grid.Vertical.Color, grid.Horizontal.Color = color.Gray{Y: 0xd0}, color.Gray{Y: 0xd0}
	p.Add(grid, all)
	return p.Save(760, vg.Points(70-13*y), path)
}

// ratioTicks returns ticks at 1, 2 and 5 times the powers of ten.
func ratioTicks(low, high float64) []plot.Tick {
	var ticks []plot.Tick
	for exp := int(math.Floor(math.Log10(low))); math.Pow10(exp) <= high; exp++ {
		for _, digit := range []float64{1, 2, 5} {
			if x := digit * math.Pow10(exp); low <= x && x <= high {
				ticks = append(ticks, plot.Tick{Value: x, Label: fmt.Sprint(x)})
			}
		}
	}
	return ticks
}

// mark is one ratio: a dot on a line for its range, with a label to the right.
type mark struct {
	peer              string
	y, mid, low, high float64
}

func (m mark) label() string { return Number(m.mid) + " × " + m.peer }

// labelGap is the space on each side of a label.
const labelGap vg.Length = 6

type marks []mark

// Plot implements plot.Plotter.
func (ms marks) Plot(c draw.Canvas, p *plot.Plot) {
	x, y := p.Transforms(&c)
	c.StrokeLine2(draw.LineStyle{Color: color.Gray{Y: 0x70}, Width: 1}, x(1), c.Min.Y, x(1), c.Max.Y)
	style := p.Y.Tick.Label
	style.XAlign = text.XLeft
	for _, m := range ms {
		style.Color = ahead
		if m.mid < 1 {
			style.Color = behind
		}
		at := y(m.y)
		c.StrokeLine2(draw.LineStyle{Color: style.Color, Width: 1.5}, x(m.low), at, x(m.high), at)
		c.DrawGlyph(draw.GlyphStyle{Color: style.Color, Radius: 3, Shape: draw.CircleGlyph{}}, vg.Point{X: x(m.mid), Y: at})
		c.FillText(style, vg.Point{X: x(max(m.high, 1)) + labelGap, Y: at + style.FontExtents().Descent}, m.label())
	}
}

// GlyphBoxes makes the plot leave room for the labels.
func (ms marks) GlyphBoxes(p *plot.Plot) []plot.GlyphBox {
	boxes := make([]plot.GlyphBox, len(ms))
	for i, m := range ms {
		boxes[i] = plot.GlyphBox{X: p.X.Norm(max(m.high, 1)), Y: p.Y.Norm(m.y)}
		boxes[i].Max.X = p.Y.Tick.Label.Width(m.label()) + 2*labelGap
	}
	return boxes
}
