"""Where the text of a corpus comes from, and which of its documents are held out."""
