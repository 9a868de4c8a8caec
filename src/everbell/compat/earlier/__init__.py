"""Spellings of Everbell's first release, which keep working but are in no guide.

Where that release and a later one give a form different meanings, the later one wins. The upgrade
guide lists those cases.
"""
